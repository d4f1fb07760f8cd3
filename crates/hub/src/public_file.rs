//! Downloads small public files from any host, with the proxies, certificates and retries for the hub.

use crate::Error;
use crate::Hub;
use crate::client::Client;
use crate::environment::DEFAULT_ENDPOINT;
use crate::fault::Fault;
use crate::snapshot::Retries;
use reqwest::Url;
use std::io::Read;

impl Hub {
    /// Downloads a file of at most `limit` bytes into memory. Addresses on huggingface.co are taken from `HF_ENDPOINT`, if
    /// it is set.
    ///
    /// # Errors
    /// [`Error::Download`], also when the environment forbids downloads.
    pub fn public_file(&self, address: &str, limit: u64) -> Result<Vec<u8>, Error> {
        let failed = |what: String| Error::Download { repo: address.to_owned(), what };
        if let Some(variable) = self.environment.offline {
            return Err(failed(format!("{variable} forbids downloads")));
        }
        let url = match address.strip_prefix(DEFAULT_ENDPOINT).and_then(|path| path.strip_prefix('/')) {
            Some(path) => self.environment.address(path.split('/')),
            None => Url::parse(address).map_err(|error| failed(error.to_string()))?,
        };
        let client = Client::new(&self.environment)?;
        let receive = || {
            let mut bytes = Vec::new();
            let answer = client.get(&url, 0)?;
            let announced = answer.content_length();
            answer.take(limit + 1).read_to_end(&mut bytes).map_err(|error| client.cut(&error, false))?;
            match announced {
                _ if bytes.len() as u64 > limit => Err(Fault::Damaged(format!("it has more than {limit} bytes"))),
                Some(length) if length != bytes.len() as u64 => {
                    let reason = format!("{} bytes arrived instead of {length}", bytes.len());
                    Err(Fault::Cut { reason, moved: false })
                }
                _ => Ok(bytes),
            }
        };
        Retries::new(self, &address, false).ask(receive).map_err(|fault| {
            failed(match fault {
                Fault::Refused { status, .. } => {
                    format!("{} answers with status {status}", url.host_str().unwrap_or("it"))
                }
                fault => fault.reason(),
            })
        })
    }
}
