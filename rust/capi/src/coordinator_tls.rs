//! HTTPS to the coordinator of an encrypted cluster, on its ordinary port, with the certificate derived from the secret.
//!
//! ureq verifies the host name of the URL. So requests go to the name in that certificate, which resolves to the real host.

use std::sync::Arc;

use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts};
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};
use weft_transport::{Derived, Keys};

/// A client that reaches `coordinator` at `https://` and [`weft_transport::COORDINATOR_NAME`].
pub fn agent(coordinator: Uri, trusted: &[Arc<Keys>], config_with: impl Fn(RootCerts) -> Config) -> Agent {
    let authorities = trusted.iter().map(|keys| {
        Certificate::from_pem(Derived::of_coordinator(&keys.secret).authority.as_bytes()).expect("it is PEM")
    });
    Agent::with_parts(config_with(authorities.into()), DefaultConnector::default(), ResolvesTo(coordinator))
}

#[derive(Debug)]
struct ResolvesTo(Uri);

impl Resolver for ResolvesTo {
    fn resolve(&self, _uri: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        DefaultResolver::default().resolve(&self.0, config, timeout)
    }
}
