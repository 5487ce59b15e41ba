//! The Rust examples in the READMEs and guides of release 81646353. The test is that they still
//! compile. If one does not, change the crates, and not the example.
//!
//! Their files end in `.txt`, so that no formatter or check of the sources asks for a change.

#![allow(dead_code, reason = "they are compiled, and never run")]
#![allow(clippy::all, clippy::print_stdout, clippy::print_stderr, reason = "they cannot be changed")]

mod kv_wal_readme_1 {
    include!("81646353/examples/kv_wal_readme_1.txt");
}

mod kv_store_readme_1 {
    include!("81646353/examples/kv_store_readme_1.txt");
}

mod kv_store_durable_store_1 {
    include!("81646353/examples/kv_store_durable_store_1.txt");
}

mod kv_store_state_machine_1 {
    include!("81646353/examples/kv_store_state_machine_1.txt");
}

mod kv_store_state_machine_2 {
    include!("81646353/examples/kv_store_state_machine_2.txt");
}

mod kv_repl_readme_1 {
    include!("81646353/examples/kv_repl_readme_1.txt");
}

mod kv_repl_readme_2 {
    include!("81646353/examples/kv_repl_readme_2.txt");
}

mod kv_repl_lifecycle_1 {
    include!("81646353/examples/kv_repl_lifecycle_1.txt");
}

mod kv_repl_locks_1 {
    include!("81646353/examples/kv_repl_locks_1.txt");
}

mod kv_repl_locks_2 {
    include!("81646353/examples/kv_repl_locks_2.txt");
}

mod kv_repl_locks_3 {
    include!("81646353/examples/kv_repl_locks_3.txt");
}

mod kv_repl_security_1 {
    include!("81646353/examples/kv_repl_security_1.txt");
}

mod kv_repl_security_2 {
    include!("81646353/examples/kv_repl_security_2.txt");
}

mod kv_repl_transport_1 {
    include!("81646353/examples/kv_repl_transport_1.txt");
}
