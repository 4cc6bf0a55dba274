//! A transaction in a forked child, on the client that it inherits.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::{Value, json};
use seriatim_client::Client;
use seriatim_core::{BeginOptions, ChangeSet};

use crate::failure::Failed;

pub fn commit_in_child(client: &Client, key: &[u8]) -> Result<Value, Failed> {
    let (reader, mut writer) = std::io::pipe().map_err(Failed::other)?;
    // SAFETY: the child calls only the allocator, which glibc keeps usable, and the client, which supports forks.
    let child = unsafe { libc::fork() };
    if child == 0 {
        if let Ok(result) = catch_unwind(AssertUnwindSafe(|| commit(client, key).map_err(|failed| failed.0))) {
            // If this fails, the parent reports the missing result.
            let _ = writeln!(writer, "{}", json!(result));
        }
        // SAFETY: no preconditions.
        unsafe { libc::_exit(0) };
    }
    if child < 0 {
        return Err(Failed::other(std::io::Error::last_os_error()));
    }
    drop(writer);
    let result = serde_json::from_reader::<_, Result<Value, Value>>(reader);
    // SAFETY: a null status is allowed.
    unsafe { libc::waitpid(child, std::ptr::null_mut(), 0) };
    result.map_err(Failed::other)?.map_err(Failed)
}

fn commit(client: &Client, key: &[u8]) -> Result<Value, Failed> {
    let tx = client.begin(BeginOptions::default())?;
    let (pointer, csn) = (tx.write_pointer(), tx.commit(&ChangeSet::of_writes([key]))?);
    client.close();
    Ok(json!({"pointer": pointer.to_string(), "csn": csn.to_string()}))
}
