//! Requests that a script sends. Each has the same reply as without a script, but for what Lua
//! cannot express.

use crate::cluster::resp::Request;

/// Sends requests, each of which stands after the number of its words, and returns their replies.
const SCRIPT: &[u8] = b"
local replies, at = {}, 1
while ARGV[at] do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies";

/// The request for a script that sends these.
pub(crate) fn script(name: &str, requests: &[Request]) -> Request {
    let mut script: Request = vec![name.into(), SCRIPT.into(), b"0".into()];
    for request in requests {
        script.push(request.len().to_string().into());
        script.extend(request.iter().cloned());
    }
    script
}

/// The requests that a script of [`script`] sends.
pub(crate) fn sent_by(request: &Request) -> Vec<Request> {
    let mut sent = Vec::new();
    let mut rest = match &request[..] {
        [_, text, _, rest @ ..] if text == SCRIPT => rest,
        _ => return sent,
    };
    while let [count, words @ ..] = rest {
        let count = String::from_utf8_lossy(count).parse().expect("the number of words");
        sent.push(words[..count].to_vec());
        rest = &words[count..];
    }
    sent
}
