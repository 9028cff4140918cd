//! The system's hosts file, for DNS discovery.
//!
//! A block list can make that file so long that parsing it takes half a second. So it is read on another
//! thread, and parsed again only if its content has changed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use hickory_resolver::Hosts;

use crate::io::network::resolve::on_lookup_thread;
use crate::types::sync::Mutex;

/// All nodes of the program share it.
static CACHE: Mutex<Option<Parsed>> = Mutex::new(None);

struct Parsed {
    text: Vec<u8>,
    hosts: Arc<Hosts>,
}

/// The current entries. A missing or unreadable file has none.
pub(super) async fn read() -> io::Result<Arc<Hosts>> {
    on_lookup_thread(|| read_cached(&path(), &mut CACHE.lock())).await
}

fn read_cached(path: &Path, cache: &mut Option<Parsed>) -> Arc<Hosts> {
    let text = fs::read(path).unwrap_or_default();
    cache.take_if(|parsed| parsed.text != text);
    let parsed = cache.get_or_insert_with(|| {
        let mut hosts = Hosts::default();
        // Text in another encoding, as in a comment, must not hide the entries after it.
        _ = hosts.read_hosts_conf(String::from_utf8_lossy(&text).as_bytes());
        Parsed { text, hosts: Arc::new(hosts) }
    });
    Arc::clone(&parsed.hosts)
}

fn path() -> PathBuf {
    match env::var_os("SystemRoot").filter(|_| cfg!(windows)) {
        Some(root) => Path::new(&root).join(r"System32\drivers\etc\hosts"),
        None => "/etc/hosts".into(),
    }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::op::Query;
    use hickory_resolver::proto::rr::RecordType;

    use super::*;

    #[test]
    fn the_file_is_parsed_again_only_after_an_edit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut cache = None;
        let mut read = |text: &[u8]| {
            fs::write(&file, text).unwrap();
            read_cached(file.path(), &mut cache)
        };
        let address_in = |hosts: &Hosts| {
            let query = Query::query("shop.test.".parse().unwrap(), RecordType::A);
            hosts.lookup_static_host(&query).unwrap().answers()[0].data.to_string()
        };

        let first = read(b"10.0.0.1 shop.test\n");
        assert_eq!(address_in(&first), "10.0.0.1");
        assert!(Arc::ptr_eq(&first, &read(b"10.0.0.1 shop.test\n")));
        assert_eq!(address_in(&read(b"10.0.0.2 shop.test\n")), "10.0.0.2");
        assert_eq!(address_in(&read(b"# caf\xe9\r\n10.0.0.3 shop.test\r\n")), "10.0.0.3");
    }
}
