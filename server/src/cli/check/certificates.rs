//! Checks the certificates that this server presents to clients and peers.

use std::time::SystemTime;

use crate::config::{ClientAuth, Config, TlsSettings};
use crate::runtime::tls::{OwnCertificate, Usage, own_certificates};
use crate::{Certificate, ValidityProblem, own_certificate};

use super::peer_listeners::peer_addresses;
use crate::cli::report::{CheckReport, Subject};

pub(super) fn check(config: &Config, report: &mut CheckReport) {
    if config.offers_tls() {
        match own_certificates(&config.client_tls, "ssl.") {
            Ok(all) => all.iter().for_each(|own| for_clients(config, own, report)),
            Err(error) => report.about("client port certificate").error(error, ""),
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
    match own_certificates(&config.quorum_tls, "ssl.quorum.") {
        Ok(all) => all.iter().for_each(|own| for_peers(config, own, report)),
        Err(error) => report.about("quorum certificate").error(error, ""),
    }
}

/// Checks a certificate of the client port, or the one with which commands connect to that port.
fn for_clients(config: &Config, own: &OwnCertificate, report: &mut CheckReport) {
    let certificate = &own.certificate;
    if own.usage == Usage::Outgoing {
        let mut about = report.about("certificate of commands");
        validity(certificate, &mut about);
        let is_requested = config.client_tls.client_auth != ClientAuth::None;
        if is_requested && !(certificate.for_clients && certificate.is_trusted_here) {
            about.warning(
                "this server rejects it, so `status` cannot use the secure port",
                "issue it with the extended key usage clientAuth, from a CA of the clients",
            );
        }
        return about.ok(&certificate.subject);
    }
    let mut about = report.about("client port certificate");
    validity(certificate, &mut about);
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
        let store = incoming_trust_store(&config.client_tls);
        about.warning(
            format!("ssl.{store}.location contains no CA, so no other certificate is trusted"),
            "set it to a file with the CA that signs the client certificates",
        );
    }
    let hosts = certificate.hosts.join(", ");
    about.ok(format!("{}, valid for {hosts}", certificate.subject));
}

/// Returns the name of the store that verifies the certificates on incoming connections.
fn incoming_trust_store(settings: &TlsSettings) -> &'static str {
    match settings.server_trust_store {
        Some(_) => "server.trustStore",
        None => "trustStore",
    }
}

fn for_peers(config: &Config, own: &OwnCertificate, report: &mut CheckReport) {
    let (certificate, settings) = (&own.certificate, &config.quorum_tls);
    let (subject, roles) = match own.usage {
        Usage::Both => ("quorum certificate", "both server and client"),
        Usage::Incoming => ("quorum certificate", "server"),
        Usage::Outgoing => ("outgoing quorum certificate", "client"),
    };
    let store = match (own.usage, incoming_trust_store(settings)) {
        (Usage::Outgoing, store) => store,
        (Usage::Incoming, _) | (_, "trustStore") => "trustStore",
        (Usage::Both, _) => "trustStore.location or ssl.quorum.server.trustStore",
    };
    let mut about = report.about(subject);
    validity(certificate, &mut about);
    if !own.usage.is_allowed_by(certificate) {
        about.error(
            format!("not valid for {roles} authentication, so peers will reject it"),
            &format!(
                "issue a certificate with the extended key {}; ssl.quorum.client.keyStore.location \
                 can hold a separate one for clientAuth",
                own.usage.names()
            ),
        );
    }
    if let Some(rejection) = &certificate.rejection {
        return about.error(format!("peers will reject it: {rejection}"), "");
    }
    if !certificate.is_trusted_here {
        about.warning(
            format!("its CA is not in this server's ssl.quorum.{store}.location"),
            "use the same CA for the key store and the trust store: all servers must trust each \
             other",
        );
    }
    if own.usage == Usage::Outgoing && !settings.verify_client_host_name {
        return about.ok(&certificate.subject);
    }
    hosts(config, certificate, &mut about);
}

/// Checks that a certificate is valid for the hosts in this server's `server` line.
fn hosts(config: &Config, certificate: &Certificate, about: &mut Subject<'_>) {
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
