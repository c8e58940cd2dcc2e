//! Keeps libfabric's `tcp` provider from giving one lane's bytes to another.
//!
//! It saves messages that arrive before their receive, and matches them by tag alone among all endpoints of a domain
//! (`xnet_search_saved`). aws-ofi-nccl has an endpoint for each thread, and the same tags in each.

use std::ffi::CString;

use crate::PluginError;

/// Whether this process has loaded libfabric, which reads its settings once.
pub fn is_loaded() -> bool {
    // SAFETY: the name is a C string, and nothing is loaded.
    !unsafe { libc::dlopen(c"libfabric.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) }.is_null()
}

/// Makes the provider leave early messages in their sockets. Call it before a plugin's `init`.
pub fn save_no_messages() {
    // SAFETY: both are C strings. As for the variable of Google's plugin, no other thread may read the environment.
    unsafe { libc::setenv(c"FI_TCP_MAX_SAVED".as_ptr(), c"0".as_ptr(), 0) };
}

/// Refuses a device of that provider, unless `saved_max`, the value of its variable, is zero.
pub fn check_device(plugin: &str, device: &str, saved_max: Option<&str>) -> Result<(), PluginError> {
    // Only this provider names its devices after network interfaces.
    let name = CString::new(device).unwrap_or_default();
    let is_ofi = ["Libfabric", "AWS Libfabric", "OFI"].contains(&plugin);
    // SAFETY: the name is a C string.
    let is_tcp = is_ofi && unsafe { libc::if_nametoindex(name.as_ptr()) } != 0;
    if is_tcp && saved_max != Some("0") {
        let cause = "libfabric's tcp provider can mix up the messages of several threads";
        return Err(PluginError(format!("{cause}; start this program with FI_TCP_MAX_SAVED=0")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tcp_provider_must_save_no_messages() {
        assert!(check_device("AWS Libfabric", "lo", None).is_err());
        assert!(check_device("Libfabric", "lo", Some("64")).is_err());
        assert!(check_device("Libfabric", "lo", Some("0")).is_ok());
        assert!(check_device("Libfabric", "rdmap16s27", None).is_ok());
        assert!(check_device("Socket", "lo", None).is_ok());
    }
}
