//! The commands in the pages of `docs/`.

use std::collections::VecDeque;
use std::path::Path;

/// The blocks of shell commands on a page that a test has not handled yet.
pub(crate) struct Page {
    name: &'static str,
    blocks: VecDeque<Block>,
}

struct Block {
    heading: String,
    line: usize,
    commands: String,
}

impl Page {
    pub(crate) fn read(name: &'static str) -> Page {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name);
        Page { name, blocks: blocks(&std::fs::read_to_string(path).expect("the page is there")) }
    }

    /// The next block of the page. It must be in the section with this heading: if a block is added
    /// to the page, the test has to run it.
    pub(crate) fn next(&mut self, heading: &str) -> String {
        let Some(block) = self.blocks.pop_front() else {
            panic!("docs/{} has no block of commands under {heading:?} any more", self.name);
        };
        let place = format!("docs/{}, line {}", self.name, block.line);
        assert_eq!(block.heading, heading, "{place}: the commands there are not run by this test");
        block.commands
    }

    /// The next blocks, which must all be in the section with this heading.
    pub(crate) fn several<const N: usize>(&mut self, heading: &str) -> [String; N] {
        std::array::from_fn(|_| self.next(heading))
    }

    pub(crate) fn expect_end(&self) {
        let left: Vec<usize> = self.blocks.iter().map(|block| block.line).collect();
        assert!(left.is_empty(), "docs/{}: the commands from lines {left:?} on are not run by this test", self.name);
    }
}

/// The blocks of a page that begin with "```sh".
fn blocks(page: &str) -> VecDeque<Block> {
    let (mut found, mut heading, mut open): (_, _, Option<Block>) = (VecDeque::new(), String::new(), None);
    for (number, line) in page.lines().enumerate() {
        match &mut open {
            Some(block) if line.trim_start() != "```" => {
                block.commands.push_str(line);
                block.commands.push('\n');
            }
            Some(_) => found.extend(open.take()),
            None if line.trim_start() == "```sh" => {
                open = Some(Block { heading: heading.clone(), line: number + 1, commands: String::new() });
            }
            None if line.starts_with('#') => heading = line.trim_start_matches('#').trim().to_owned(),
            None => {}
        }
    }
    assert!(open.is_none(), "the last block has no end");
    found
}

#[test]
fn only_shell_commands_are_blocks() {
    let page = "# A\n```text\n# B\n```\n## C\n```sh\n# comment\none\n```\n\n```sh\ntwo\n```\n";
    let found: Vec<_> = blocks(page).into_iter().map(|block| (block.heading, block.line, block.commands)).collect();
    let expected = [(6, "# comment\none\n"), (11, "two\n")];
    assert_eq!(found, expected.map(|(line, commands)| ("C".to_owned(), line, commands.to_owned())));
}
