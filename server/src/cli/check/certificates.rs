//! Checks the certificates that this server presents to clients and peers.

use std::time::SystemTime;

use crate::config::Config;
use crate::{Certificate, ValidityProblem, own_certificate};

use super::peer_listeners::peer_addresses;
use crate::cli::report::{CheckReport, Subject};

pub(super) fn check(config: &Config, report: &mut CheckReport) {
    if config.offers_tls() {
        let mut about = report.about("client port certificate");
        match own_certificate(&config.client_tls, "ssl.") {
            Ok(certificate) => {
                validity(&certificate, &mut about);
                if !certificate.for_servers {
                    let what = "not valid for server authentication, so clients will reject it";
                    about.error(
                        what,
                        "issue a certificate with the extended key usage serverAuth",
                    );
                }
                if let Some(rejection) = &certificate.rejection {
                    about.warning(format!("some clients will reject it: {rejection}"), "");
                }
                if !certificate.is_beside_authority {
                    about.warning(
                        "ssl.trustStore.location contains no CA, so no other certificate is \
                         trusted",
                        "set it to a file with the CA that signs the client certificates",
                    );
                }
                let hosts = certificate.hosts.join(", ");
                about.ok(format!("{}, valid for {hosts}", certificate.subject));
            }
            Err(error) => about.error(error, ""),
        }
    }
    if config.secure_prometheus_address().is_some() {
        let mut about = report.about("metrics certificate");
        match own_certificate(&config.metrics_tls, "metricsProvider.ssl.") {
            Ok(certificate) => validity(&certificate, &mut about),
            Err(error) => about.error(error, ""),
        }
    }
    let with_tls = config.ssl_quorum || config.port_unification;
    if config.ensemble.is_none() || !with_tls {
        if config.offers_https()
            && let Err(error) = own_certificate(&config.quorum_tls, "ssl.quorum.")
        {
            report.about("AdminServer certificate").error(error, "");
        }
        return;
    }
    let mut about = report.about("quorum certificate");
    let certificate = match own_certificate(&config.quorum_tls, "ssl.quorum.") {
        Ok(certificate) => certificate,
        Err(error) => return about.error(error, ""),
    };
    validity(&certificate, &mut about);
    if !certificate.for_servers || !certificate.for_clients {
        let what = "not valid for both server and client authentication, so peers will reject it";
        let advice = "issue a certificate with the extended key usages serverAuth and clientAuth";
        about.error(what, advice);
    }
    if let Some(rejection) = &certificate.rejection {
        return about.error(format!("peers will reject it: {rejection}"), "");
    }
    if !certificate.is_trusted_here {
        about.warning(
            "its CA is not in this server's ssl.quorum.trustStore.location",
            "use the same CA for the key store and the trust store: all servers must trust each \
             other",
        );
    }
    for address in peer_addresses(config) {
        let host = &address.host;
        let reverse = host.parse().ok();
        let reverse = reverse.filter(|_| config.quorum_tls.allow_reverse_dns);
        if certificate.covers(host) || reverse.is_some_and(|ip| certificate.covers_name_of(ip)) {
            about.ok(format!("{}, valid for {host}", certificate.subject));
        } else if config.quorum_tls.verify_host_name {
            let hosts = certificate.hosts.join(", ");
            about.error(
                format!(
                    "valid for {hosts}, but not for {host}, the host in this server's server.N \
                     line"
                ),
                "issue a certificate for that host, or set ssl.quorum.allowReverseDnsLookup=true \
                 (for an IP address) or ssl.quorum.hostnameVerification=false on all servers",
            );
        }
    }
}

fn validity(certificate: &Certificate, about: &mut Subject<'_>) {
    let advice = "renew it; the server reloads the file without a restart";
    match certificate.untimely(SystemTime::now()) {
        Some(soon @ ValidityProblem::EndsSoon(_)) => about.warning(soon, advice),
        Some(fault) => about.error(fault, advice),
        None => {}
    }
}
