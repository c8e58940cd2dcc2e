//! Reads the variables that configure a program in C or Rust, as people and container tools write them. The same rules as
//! `weft/config/reading.py`, so that both ends of a connection get the same secret from the same text.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weft_sys::{local_peer, secret_files};
use weft_transport::{Compression, Encryption, Identity, Keyring, Tls, TlsPart};

const INVISIBLE: &[char] = &['\u{feff}', '\u{200b}', '\u{200e}', '\u{200f}', '\u{2060}'];
const QUOTES: &[(char, char)] = &[
    ('"', '"'),
    ('\'', '\''),
    ('\u{201c}', '\u{201d}'),
    ('\u{2018}', '\u{2019}'),
    ('\u{201e}', '\u{201c}'),
    ('\u{ab}', '\u{bb}'),
];

/// Removes spaces, line ends and invisible marks around a value, and one pair of quotes.
pub fn clean(text: &str) -> &str {
    let bare = trim(text);
    let unquoted = QUOTES.iter().find_map(|&(first, last)| bare.strip_prefix(first)?.strip_suffix(last));
    unquoted.map_or(bare, trim)
}

/// The value of a variable; empty if it is not set.
pub fn text_of(variable: &str) -> Result<String, String> {
    Ok(clean(&raw(variable)?).to_owned())
}

fn raw(variable: &str) -> Result<String, String> {
    match std::env::var(variable) {
        Ok(text) => Ok(text),
        Err(std::env::VarError::NotPresent) => Ok(String::new()),
        Err(std::env::VarError::NotUnicode(_)) => Err(format!("{variable} is not valid UTF-8")),
    }
}

/// The cluster's secret, from `WEFT_SECRET`, the file in `WEFT_SECRET_FILE`, `weft job`, or this user's data directory.
/// Quotes belong to it. [Its keyring](Keyring::of_process) follows rotations from then on.
pub fn secret() -> Result<Vec<u8>, String> {
    let given = raw("WEFT_SECRET")?;
    let text = trim(&given);
    let file = text_of("WEFT_SECRET_FILE")?;
    let path = if file.is_empty() { data_file("secret")?.filter(|path| path.exists()) } else { Some(path(&file)) };
    let socket = text_of("WEFT_SECRET_SOCKET")?;
    let secret = if text.is_empty() && file.is_empty() && !socket.is_empty() {
        secret_of_job(&socket).map_err(|error| {
            format!(
                "cannot get the secret of `weft job` from this node's lender ({error}); outside the job's nodes, user or \
                 network namespace, pass on WEFT_SECRET=$(weft secret show) from the job script"
            )
        })?
    } else if let Some(path) = path.filter(|_| text.is_empty()) {
        let content = read_secret("WEFT_SECRET_FILE", &path)?;
        let text = String::from_utf8(content)
            .map_err(|_| format!("WEFT_SECRET_FILE: {} is not valid UTF-8", path.display()))?;
        trim(&text).to_owned()
    } else {
        text.to_owned()
    };
    if secret.is_empty() {
        return Err("neither WEFT_SECRET nor WEFT_SECRET_FILE is set; give both processes the same secret".to_owned());
    }
    if let Some(path) = data_file(&format!("secret.{}.keyring", origin_of(secret.as_bytes())))? {
        Keyring::of_process(secret.as_bytes()).follow(path);
    }
    Ok(secret.into_bytes())
}

/// Asks the server of `weft/runtime/secret_socket.py`.
fn secret_of_job(socket_name: &str) -> io::Result<String> {
    let connection = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket_name)?)?;
    // Any user can see the name, and take it on a machine where it is still free.
    let server = local_peer::Connection::from(OwnedFd::from(connection.try_clone()?)).credentials()?.user;
    if server != 0 && server != local_peer::user() {
        return Err(io::Error::other("the socket belongs to another user"));
    }
    connection.set_read_timeout(Some(Duration::from_secs(30)))?;
    let secret = io::read_to_string(connection.take(4096))?;
    if secret.is_empty() { Err(io::Error::other("it serves another user")) } else { Ok(secret) }
}

/// How files name the cluster of a secret.
fn origin_of(secret: &[u8]) -> String {
    weft_wire::cluster_of_secret(secret).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A file in this user's data directory; `None` for a user without a home.
pub fn data_file(name: &str) -> Result<Option<PathBuf>, String> {
    for (variable, below) in [("WEFT_DATA_DIR", ""), ("XDG_DATA_HOME", "weft"), ("HOME", ".local/share/weft")] {
        let text = text_of(variable)?;
        if !text.is_empty() {
            return Ok(Some(path(&text).join(below).join(name)));
        }
    }
    Ok(None)
}

/// The coordinator's URL, from `WEFT_COORDINATOR` or from what `weft up` kept about this machine; empty without both.
pub fn coordinator_url() -> Result<String, String> {
    let given = text_of("WEFT_COORDINATOR")?;
    let Some(path) = data_file("machine.json")?.filter(|path| given.is_empty() && path.exists()) else {
        return Ok(given);
    };
    let machine: serde_json::Value = read_file(&path)
        .and_then(|content| Ok(serde_json::from_slice(&content)?))
        .map_err(|error| format!("{} cannot be read: {error}; set WEFT_COORDINATOR", path.display()))?;
    let here = || format!("http://127.0.0.1:{}", machine["port"].as_u64().unwrap_or(8080));
    Ok(machine["coordinator"].as_str().map_or_else(here, str::to_owned))
}

/// A variable that is on or off; `None` if it is not set.
pub fn switch(variable: &str) -> Result<Option<bool>, String> {
    match text_of(variable)?.to_lowercase().as_str() {
        "" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        other => Err(format!("{variable} must be true or false, not {other:?}")),
    }
}

/// This process's setting for the cluster with this secret, after `WEFT_ENCRYPTION` or the file `encryption` was applied.
pub fn encryption(secret: &[u8]) -> Result<Arc<Encryption>, String> {
    let encryption = Encryption::of_process(secret);
    let digest = origin_of(secret);
    let stored =
        data_file("encryption")?.and_then(|path| String::from_utf8(read_file(&path).ok()?).ok()).unwrap_or_default();
    if let Some(is_on) = switch("WEFT_ENCRYPTION")?.or(stored.split_whitespace().eq(["on", &digest]).then_some(true)) {
        encryption.set_required(is_on);
    }
    Ok(encryption)
}

/// A path, with ~ for the home directory.
pub fn path(text: &str) -> PathBuf {
    match (text.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => PathBuf::from(text),
    }
}

/// Reads a file of settings or certificates, up to the size of a secret's.
pub fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    secret_files::read(path).map(|(content, _)| content)
}

/// Reads a file with a secret. If others can read it too, this warns: refusing it would end programs that work.
fn read_secret(variable: &str, path: &Path) -> Result<Vec<u8>, String> {
    let shown = path.display();
    let (content, is_exposed) =
        secret_files::read(path).map_err(|error| format!("{variable}: cannot read {shown}: {error}"))?;
    if is_exposed {
        eprintln!("weft: {variable}: others can read {shown}; change its mode with chmod 600");
    }
    Ok(content)
}

fn trim(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || INVISIBLE.contains(&letter))
}

/// Which RDMA device a pager may use.
#[derive(Clone, PartialEq, Eq)]
pub enum RdmaChoice {
    Off,
    Any,
    Named(String),
}

/// What the environment says about listening and about peers.
pub struct Settings {
    pub cluster_id: [u8; 16],
    pub secret: Vec<u8>,
    pub tls: Option<Arc<Tls>>,
    pub compression: Compression,
    pub has_checksums: bool,
    pub host: IpAddr,
    pub ipc: bool,
    pub is_tcpx: bool,
    pub rdma: RdmaChoice,
}

impl Settings {
    /// Reads WEFT_SECRET or WEFT_SECRET_FILE, WEFT_HOST (`host` by default), WEFT_TRANSPORT, WEFT_RDMA and the
    /// certificates' variables. Without a cluster's id, processes with the same secret form one of their own.
    pub fn read(cluster_id: Option<[u8; 16]>, host: Option<IpAddr>) -> Result<Self, String> {
        let secret = secret()?;
        let host = match text_of("WEFT_HOST")?.as_str() {
            "" => host.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            text => text.parse().map_err(|_| format!("WEFT_HOST is not an IP address: {text:?}"))?,
        };
        let transport = text_of("WEFT_TRANSPORT")?;
        let (ipc, may_use_rdma) = match transport.as_str() {
            "" => (true, true),
            "ipc" => (true, false),
            "rdma" => (false, true),
            "tcp" | "tcpx" => (false, false),
            other => return Err(format!("WEFT_TRANSPORT must be one of ipc, rdma, tcp, tcpx, not {other:?}")),
        };
        let (tls, is_encrypted) = (tls(text_of)?, encryption(&secret)?.is_required());
        let is_tcpx = transport == "tcpx";
        if is_tcpx && tls.is_some() {
            return Err(
                "WEFT_TRANSPORT=tcpx cannot use TLS, which WEFT_TLS_CERT requires; unset one of them".to_owned()
            );
        }
        let rdma = match text_of("WEFT_RDMA")?.as_str() {
            // RDMA does not encrypt. An encrypted cluster uses it only if one of the two variables asks for it.
            _ if tls.is_some() || !may_use_rdma => RdmaChoice::Off,
            "off" => RdmaChoice::Off,
            "" | "auto" if is_encrypted && ipc => RdmaChoice::Off,
            "" | "auto" | "on" => RdmaChoice::Any,
            name => RdmaChoice::Named(name.to_owned()),
        };
        let compression = Compression::parse(&text_of(Compression::VARIABLE)?)?;
        let cluster_id = cluster_id.unwrap_or_else(|| weft_wire::cluster_of_secret(&secret));
        let has_checksums = switch(Identity::CHECKSUMS_VARIABLE)?.unwrap_or(true);
        Ok(Self { cluster_id, secret, tls, compression, has_checksums, host, ipc, is_tcpx, rdma })
    }
}

/// Reads the files named by WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY; all must be set, or none.
fn tls(value_of: impl Fn(&str) -> Result<String, String>) -> Result<Option<Arc<Tls>>, String> {
    let names = [TlsPart::Authority, TlsPart::Certificate, TlsPart::Key].map(TlsPart::variable);
    let paths = names.iter().map(|name| value_of(name)).collect::<Result<Vec<_>, _>>()?;
    if paths.iter().all(String::is_empty) {
        return Ok(None);
    }
    let mut parts = Vec::with_capacity(paths.len());
    for (variable, text) in names.iter().zip(&paths) {
        if text.is_empty() {
            return Err(format!("{variable} is not set; TLS needs {}", names.join(", ")));
        }
        parts.push(if *variable == TlsPart::Key.variable() {
            read_secret(variable, &path(text))?
        } else {
            read_file(&path(text)).map_err(|error| format!("{variable}: cannot read {text}: {error}"))?
        });
    }
    let tls = Tls::from_pem(&parts[0], &parts[1], &parts[2]).map_err(|error| error.to_string())?;
    tls.check().map_err(|error| error.to_string())?;
    Ok(Some(Arc::new(tls)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn secret_of_a_job_comes_from_its_socket() {
        let name = format!("weft-test-{}", std::process::id());
        assert!(secret_of_job(&name).is_err());
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        std::thread::spawn(move || ["secret", ""].map(|text| listener.accept()?.0.write_all(text.as_bytes())));
        assert_eq!(secret_of_job(&name).unwrap(), "secret");
        assert_eq!(secret_of_job(&name).unwrap_err().to_string(), "it serves another user");
    }

    #[test]
    fn values_are_read_without_what_tools_leave_around_them() {
        for text in ["a b", "\"a b\"\r\n", " 'a b' ", "\u{feff}a b\n", "\u{201c}a b\u{201d}"] {
            assert_eq!(clean(text), "a b", "{text:?}");
        }
        assert_eq!(clean("\"\"a\"\""), "\"a\"");
        assert_eq!((clean("\""), clean("it's"), clean("\"\"")), ("\"", "it's", ""));
    }

    #[test]
    fn tls_errors_name_the_variable() {
        assert!(tls(|_| Ok(String::new())).is_ok_and(|tls| tls.is_none()));
        let said = |set: &'static [&str]| {
            tls(move |variable| Ok(if set.contains(&variable) { "/no/such/file" } else { "" }.to_owned()))
                .expect_err("it should be refused")
        };
        assert!(said(&["WEFT_TLS_CA", "WEFT_TLS_KEY"]).starts_with("WEFT_TLS_CA: cannot read /no/such/file"));
        assert!(said(&["WEFT_TLS_CERT", "WEFT_TLS_KEY"]).starts_with("WEFT_TLS_CA is not set; TLS needs"));
        let all = said(&["WEFT_TLS_CA", "WEFT_TLS_CERT", "WEFT_TLS_KEY"]);
        assert!(all.starts_with("WEFT_TLS_CA: cannot read"), "{all}");
    }
}
