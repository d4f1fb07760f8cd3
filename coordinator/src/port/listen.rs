//! Opens the coordinator's port.

use ballast_common::{ErrorCode, Failure};
use ballast_runfile::{Cluster, Security};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::{TcpListener, lookup_host};

/// Name of the file in the run directory with the URL of the running coordinator, as reached from this machine.
pub const COORDINATOR_URL: &str = "coordinator.url";

/// The content of [`COORDINATOR_URL`] for a coordinator that listens on `address`.
pub(crate) fn url(address: SocketAddr, tls: bool) -> String {
    let scheme = if tls { "https" } else { "http" };
    format!("{scheme}://{}\n", reachable(address))
}

/// The address at which this machine reaches a coordinator that listens on `address`.
#[must_use]
pub fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address.ip() {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Listens on `host:port`. Other machines can only connect with TLS and tokens, or with `insecure`.
pub(crate) async fn listen(cluster: &Cluster, security: &Security) -> Result<TcpListener, Failure> {
    let bind = cluster.bind.as_str();
    let failed = |e: std::io::Error| {
        Failure::new(ErrorCode::BindFailed, format!("cannot listen on cluster.bind = {bind:?}: {e}"))
    };
    let addresses: Vec<SocketAddr> = lookup_host(bind).await.map_err(failed)?.collect();
    if !cluster.insecure
        && let Some(missing) = security.missing()
        && let Some(open) = addresses.iter().find(|address| !address.ip().is_loopback())
    {
        return Err(Failure::new(
            ErrorCode::InsecureBind,
            format!(
                "cluster.bind = {bind:?} means {open}, which other machines reach: set {missing}, or add --insecure if \
                 they are trusted"
            ),
        ));
    }
    TcpListener::bind(addresses.as_slice()).await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_reached_by_loopback() {
        let url = |address: &str, tls| url(address.parse().unwrap(), tls);
        assert_eq!(url("0.0.0.0:70", false), "http://127.0.0.1:70\n");
        assert_eq!(url("[::]:70", true), "https://[::1]:70\n");
        assert_eq!(url("10.0.0.1:70", true), "https://10.0.0.1:70\n");
    }
}
