//! Makes Lua hash every byte of a string.
//!
//! Lua 5.1 hashes at most 32 bytes. Long strings that differ only elsewhere all collide, so a
//! script that makes many of them takes quadratic time.
//!
//! mlua builds Lua from the crate lua-src, which has no option for this. So one file, `lstring.c`,
//! is compiled again with one line replaced. The linker gets it before mlua's library, and then has
//! no reason to take the original from there. The test `every_byte_of_a_string_is_hashed`
//! shows that it works.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const FILE: &str = "lstring.c";
const ORIGINAL: &str = "size_t step = (l>>5)+1;";
const REPLACEMENT: &str = "size_t step = 1;";
/// The argument with which the build script starts itself.
const CHILD: &str = "--build-lua";

/// Compiles the patched file, and tells cargo to link it.
pub(crate) fn patch() {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let source = find_source(&out.join("lua"));
    let text = fs::read_to_string(&source).expect("the source of Lua is readable");
    assert!(text.matches(ORIGINAL).count() == 1, "{} must have `{ORIGINAL}` exactly once", source.display());
    let patched = out.join(FILE);
    fs::write(&patched, text.replace(ORIGINAL, REPLACEMENT)).expect("OUT_DIR is writable");
    // No macro that lua-src defines changes this file, or the layout of the types that it uses.
    cc::Build::new()
        .file(patched)
        .include(source.parent().expect("a file is in a directory"))
        .opt_level(2)
        .warnings(false)
        // Nothing needs its symbols yet when the linker reads it.
        .link_lib_modifier("+whole-archive")
        .compile("kv_lua_strings");
}

/// lua-src does not tell where its sources are, but a compiler with `-MD` notes what it reads. That
/// flag can only be passed in the environment, which safe code can only set for another process.
fn find_source(directory: &Path) -> PathBuf {
    noted_source(directory).unwrap_or_else(|| {
        let flags = format!("{} -MD", env::var("CFLAGS").unwrap_or_default());
        let mut child = Command::new(env::current_exe().expect("the path of the build script"));
        child.arg(CHILD).env("OUT_DIR", directory).env("CFLAGS", flags);
        assert!(child.status().expect("the build script starts").success(), "lua-src cannot build Lua");
        noted_source(directory).unwrap_or_else(|| panic!("no .d file in {} names {FILE}", directory.display()))
    })
}

/// Builds Lua if this process was started for that, and returns whether it was.
pub(crate) fn run_if_child() -> bool {
    let is_child = env::args_os().any(|argument| argument == CHILD);
    if is_child {
        lua_src::Build::new().opt_level("0").build(lua_src::Lua51);
    }
    is_child
}

/// The path of [`FILE`] in the compiler's notes. They are rules for `make`, which escape spaces.
fn noted_source(directory: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(directory.join("lib")).ok()?.flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "d")).find_map(|file| {
        let rule = fs::read_to_string(file).ok()?.replace("\\ ", "\0").replace("\\#", "#").replace("$$", "$");
        let mut paths = rule.split_ascii_whitespace().map(|word| PathBuf::from(word.replace('\0', " ")));
        paths.find(|path| path.ends_with(FILE) && path.is_file())
    })
}
