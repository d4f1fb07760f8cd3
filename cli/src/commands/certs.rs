//! `ballast certs`

use crate::args::CertsArgs;
use crate::screen;
use ballast_common::{counted, exit};
use ballast_launch::certificates;
use std::net::IpAddr;
use std::path::Path;

pub(super) fn run(args: &CertsArgs) -> anyhow::Result<u8> {
    let directory = std::path::absolute(&args.out)?;
    certificates::create(&directory, &args.host, args.days)?;
    screen::print(&instructions(&directory, &args.host, args.days))?;
    Ok(exit::DONE)
}

/// Ports in the printed commands: of the coordinator and of a worker's ring.
const PORTS: [u16; 2] = [7070, 7071];

/// The instructions. Commands for other machines expect the copied files in their working directory.
fn instructions(directory: &Path, hosts: &[String], days: u32) -> String {
    let here = |name: &str| directory.join(name).display().to_string();
    let [port, ring] = PORTS;
    let host = hosts.first().map_or("localhost", String::as_str);
    // The address of the coordinator if it was given, otherwise all addresses.
    let bind = bracketed(hosts.iter().find(|host| host.parse::<IpAddr>().is_ok()).map_or("0.0.0.0", String::as_str));
    // On this machine, its own name may resolve to another address.
    let near = if bind == "0.0.0.0" { "localhost" } else { &bind };
    let client = |host: &str, file: &dyn Fn(&str) -> String, token: &str| {
        format!(
            "--coordinator https://{host}:{port} --ca {} --certificate {} --private-key {} --token-file {}",
            file("ca.pem"),
            file("worker.pem"),
            file("worker.key"),
            file(token)
        )
    };
    let there = |name: &str| name.to_owned();
    format!(
        "Valid for {}. In the run file:\n\n\
         [cluster]\nbind = \"{bind}:{port}\"\n\n\
         [security]\n\
         certificate = {:?}\nprivate_key = {:?}\nclient_ca = {:?}\ntoken_file = {:?}\n\n\
         On every worker's machine, in the directory to which ca.pem, worker.pem, worker.key and worker.token were copied (the ring \
         between workers is not encrypted, and --insecure says that their network is trusted):\n\n\
         ballast worker {} --ring-bind 0.0.0.0:{ring} --ring-advertise \"$(hostname -I | cut -d' ' -f1):{ring}\" --insecure\n\n\
         To look at the run, and to stop it, on this machine:\n\n\
         ballast status {}\n\
         ballast stop {}\n",
        counted(days, "day"),
        here("server.pem"),
        here("server.key"),
        here("ca.pem"),
        here("tokens"),
        client(&bracketed(host), &there, "worker.token"),
        client(near, &here, "observer.token"),
        client(near, &here, "operator.token"),
    )
}

/// A host as written before a port.
fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
