//! Corrects two lines of Lua 5.1: see [`PATCHES`].
//!
//! mlua builds Lua from the crate lua-src, which has no option for this. So each of these files is
//! compiled again with its line replaced. The linker gets them before mlua's library, and then has
//! no reason to take the originals from there.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

struct Patch {
    file: &'static str,
    original: &'static str,
    replacement: &'static str,
}

const PATCHES: [Patch; 2] = [
    // Lua hashes at most 32 bytes of a string. Long strings that differ only elsewhere all collide,
    // so a script that makes many of them takes quadratic time. The test is
    // `every_byte_of_a_string_is_hashed`.
    Patch { file: "lstring.c", original: "size_t step = (l>>5)+1;", replacement: "size_t step = 1;" },
    // A call with many results leaves its caller's frame full, but `pcall` and `xpcall` then push
    // their status, in Lua and in mlua. The stack has that slot, because the results have moved
    // down over the called function. Only the check of a debug build fails. So the frame gets as
    // much of the allocated stack as a new one has. The test is
    // `any_number_of_values_passes_through_a_protected_call`.
    Patch {
        file: "lapi.c",
        original: "L->top >= L->ci->top) L->ci->top = L->top;",
        replacement: "L->ci->top - L->top < LUA_MINSTACK) \
            L->ci->top = L->stack_last - L->top < LUA_MINSTACK ? L->stack_last : L->top + LUA_MINSTACK;",
    },
];
/// The argument with which the build script starts itself.
const CHILD: &str = "--build-lua";

fn main() {
    if env::args_os().any(|argument| argument == CHILD) {
        lua_src::Build::new().opt_level("0").build(lua_src::Lua51);
    } else {
        println!("cargo::rerun-if-changed=build.rs");
        // On Windows, an error here would hide that of kv-wal, which says what to do.
        if env::var_os("CARGO_CFG_UNIX").is_some() {
            patch();
        }
    }
}

/// Compiles the patched files, and tells cargo to link them.
fn patch() {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let sources = find_sources(&out.join("lua"));
    let mut build = cc::Build::new();
    for Patch { file, original, replacement } in PATCHES {
        let text = fs::read_to_string(sources.join(file)).expect("the source of Lua is readable");
        assert!(text.matches(original).count() == 1, "{file} must have `{original}` exactly once");
        fs::write(out.join(file), text.replace(original, replacement)).expect("OUT_DIR is writable");
        build.file(out.join(file));
    }
    // As in lua-src. Its other macros change neither these files nor the layout of their types.
    if cfg!(debug_assertions) {
        build.define("LUA_USE_APICHECK", None);
    }
    build
        .include(sources)
        .opt_level(2)
        .warnings(false)
        // Nothing needs its symbols yet when the linker reads it.
        .link_lib_modifier("+whole-archive")
        .compile("kv_lua_patches");
}

/// lua-src does not tell where its sources are, but a compiler with `-MD` notes what it reads. That
/// flag can only be passed in the environment, which safe code can only set for another process.
fn find_sources(directory: &Path) -> PathBuf {
    noted_sources(directory).unwrap_or_else(|| {
        let flags = format!("{} -MD", env::var("CFLAGS").unwrap_or_default());
        let mut child = Command::new(env::current_exe().expect("the path of the build script"));
        child.arg(CHILD).env("OUT_DIR", directory).env("CFLAGS", flags);
        assert!(child.status().expect("the build script starts").success(), "lua-src cannot build Lua");
        noted_sources(directory).unwrap_or_else(|| panic!("no .d file in {} names the sources", directory.display()))
    })
}

/// The directory of the sources, from the compiler's notes. They are rules for `make`, which escape
/// spaces.
fn noted_sources(directory: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(directory.join("lib")).ok()?.flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "d")).find_map(|file| {
        let rule = fs::read_to_string(file).ok()?.replace("\\ ", "\0").replace("\\#", "#").replace("$$", "$");
        let mut paths = rule.split_ascii_whitespace().map(|word| PathBuf::from(word.replace('\0', " ")));
        let source = paths.find(|path| path.ends_with(PATCHES[0].file) && path.is_file())?;
        source.parent().map(Path::to_owned)
    })
}
