//! Chooses which of a cluster's coordinators gets the next request, by the rules of `weft/api/client/failover.py`.

use std::collections::HashMap;
use std::net::IpAddr;

use ureq::http::Uri;

use crate::variables;

/// Most coordinators that are learned.
const LEARNED_MAX: usize = 16;

/// The URLs of a cluster's coordinators, without a slash at the end.
pub struct Failover {
    configured: Vec<String>,
    learned: Vec<String>,
    current: String,
    cluster: Option<String>,
}

impl Failover {
    /// Begins with the first of a comma-separated list. It also knows those that this machine has learned of through that one.
    pub fn new(list: &str) -> Result<Self, String> {
        let mut configured: Vec<String> = Vec::new();
        for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            // A login or a path may contain commas.
            let continues =
                |url: &&mut String| list.contains('@') || url.trim_end_matches('/').matches('/').count() > 2;
            match configured.last_mut().filter(continues) {
                _ if part.contains("://") => configured.push(part.to_owned()),
                Some(url) => url.extend([",", part]),
                None => configured.push(format!("http://{part}")),
            }
        }
        configured.iter_mut().for_each(|url| url.truncate(url.trim_end_matches('/').len()));
        let Some(first) = configured.first().filter(|_| configured.iter().all(|url| host_of(url).is_some())).cloned()
        else {
            return Err(format!("the coordinator URL must start with http:// or https://, not {list:?}"));
        };
        let mut failover = Self { configured, learned: Vec::new(), current: first.clone(), cluster: None };
        let stored = variables::data_file("coordinators.json")?.and_then(|path| variables::read_file(&path).ok());
        let known: Option<HashMap<String, Vec<String>>> = stored.and_then(|json| serde_json::from_slice(&json).ok());
        failover.learn(&first, known.iter().filter_map(|known| known.get(&first)).flatten().map(String::as_str), true);
        Ok(failover)
    }

    /// The one that gets the next request.
    pub fn current(&self) -> &str {
        &self.current
    }

    /// All that are known.
    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.configured.iter().chain(&self.learned)
    }

    /// Turns to the next one, because this one has failed or is not the writer.
    pub fn leave(&mut self, url: &str) {
        if url == self.current {
            let next = self.all().skip_while(|known| *known != url).find(|known| *known != url);
            self.current = next.unwrap_or(&self.configured[0]).clone();
        }
    }

    /// Whether a response with this cluster id counts. A learned address may belong to another server by now.
    pub fn is_member(&mut self, url: &str, cluster: Option<&str>) -> bool {
        let is_configured = self.configured.iter().any(|known| known == url);
        let Some(cluster) = cluster.filter(|id| !id.is_empty()) else { return is_configured };
        if is_configured || self.cluster.is_none() {
            self.cluster = Some(cluster.to_owned());
        }
        self.cluster.as_deref() == Some(cluster)
    }

    /// Adds the coordinators that `source` has named. The writer's list `is_complete`, and replaces the known one.
    pub fn learn<'a>(&mut self, source: &str, named: impl Iterator<Item = &'a str>, is_complete: bool) {
        if is_complete {
            self.learned.clear();
        }
        for url in named {
            let drops_tls = self.configured[0].starts_with("https://") && !url.starts_with("https://");
            let is_usable = host_of(url).is_some() && !drops_tls && (is_loopback(source) || !is_loopback(url));
            if is_usable && self.learned.len() < LEARNED_MAX && self.all().all(|known| known != url) {
                self.learned.push(url.to_owned());
            }
        }
    }
}

/// The host of an http:// or https:// URL, without brackets.
pub fn host_of(url: &str) -> Option<String> {
    let uri = url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
    uri.host().map(|host| host.trim_matches(['[', ']']).to_owned())
}

/// Whether a URL names this machine by a loopback address.
pub fn is_loopback(url: &str) -> bool {
    host_of(url).is_some_and(|host| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_lists_of_coordinators() {
        weft_fuzz::fuzz(&[b"'https://ada:a,b@[::1]:8080/weft/, localhost:80'".to_vec()], |bytes| {
            let text = String::from_utf8_lossy(bytes);
            if let Ok(mut failover) = Failover::new(variables::clean(&text)) {
                failover.learn("http://localhost", text.split(','), true);
            }
        });
    }
}
