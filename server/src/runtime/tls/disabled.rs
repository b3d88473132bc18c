//! Uninhabited stubs for a build without TLS support.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;

use super::{Certificate, CertificateEnds, ClientCertPolicy, OwnCertificate, TlsError};
use crate::config::TlsSettings;

#[derive(Debug)]
pub(crate) enum Tls {}

impl Tls {
    pub(crate) fn load(
        _: &TlsSettings,
        prefix: &'static str,
        _: ClientCertPolicy,
    ) -> Result<Self, TlsError> {
        let reason = "this server was built without TLS; build it with the feature tls";
        Err(TlsError::new(prefix, reason))
    }

    pub(crate) fn set_hosts(&mut self, _: Vec<String>) {
        match *self {}
    }

    pub(crate) fn fault(&self) -> Option<String> {
        match *self {}
    }

    pub(crate) fn certificates(&self) -> Vec<OwnCertificate> {
        match *self {}
    }

    pub(crate) fn accept(&self) -> io::Result<Session> {
        match *self {}
    }

    pub(crate) fn connect(&self, _: &str) -> io::Result<Session> {
        match *self {}
    }

    pub(crate) async fn reload_on_change(self: Arc<Self>, _: Arc<CertificateEnds>) {
        match *self {}
    }
}

#[derive(Debug)]
pub(crate) enum Session {}

impl Session {
    pub(crate) async fn handshake(self, _: TcpStream) -> io::Result<(Self, TcpStream)> {
        match self {}
    }

    pub(crate) fn peer(&self) -> Option<Certificate> {
        match *self {}
    }

    pub(crate) fn is_blocked(&mut self, _: &TcpStream) -> io::Result<bool> {
        match *self {}
    }

    pub(crate) fn end(&mut self, _: &TcpStream) {
        match *self {}
    }

    pub(crate) fn read(&mut self, _: &TcpStream, _: &mut [u8]) -> io::Result<usize> {
        match *self {}
    }

    pub(crate) fn peek(&mut self, _: &TcpStream) -> io::Result<Option<u8>> {
        match *self {}
    }

    pub(crate) fn write(&mut self, _: &TcpStream, _: &[u8]) -> io::Result<usize> {
        match *self {}
    }
}
