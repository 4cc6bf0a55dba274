//! Name lookups in a binary with a static glibc.
//!
//! Such a binary would load the modules that the host's `/etc/nsswitch.conf` names. They belong to the host's glibc, and may
//! crash another version. Only `files` and `dns` are built in, since glibc 2.34.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Restricts lookups to the built-in services. Call it before any thread starts.
pub fn use_built_in_services() {
    // The PostgreSQL client looks up the user's name if the address has none.
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        // SAFETY: both strings are static and end with a zero, and no lookup is running.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(result, 0, "glibc knows the database {database:?}");
    }
}
