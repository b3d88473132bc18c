//! The authentication requests of a connection.

use quorate_proto::jute::{Decode, Encode};
use quorate_proto::{AuthPacket, ErrorCode, Id, OpCode, ReplyHeader, SaslToken, frame};

use super::close_reason::CloseReason;
use super::state::{ConnectionDriver, Offloaded};
use crate::pipeline::clients::auth::{self, KerberosStep, Rejection, SaslReply};

impl ConnectionDriver {
    /// Verifies credentials as soon as they are read, ahead of queued requests.
    pub(super) fn authenticate(&mut self, op: OpCode, xid: i32, body: &[u8]) {
        const MALFORMED: &str = "malformed authentication packet";
        let config = &self.service.config;
        let connection = &self.connection;
        let reply = if op == OpCode::Auth {
            let Ok(packet) = AuthPacket::from_slice(body) else {
                return self.close(CloseReason::Protocol(MALFORMED));
            };
            if packet.scheme != "ensemble" || !config.has_ensemble_scheme() {
                let proved = auth::authenticate(config, connection, &packet);
                proved.map(|()| None).map_err(Rejection::new)
            } else if let Err(why) = auth::check_ensemble(config, &packet) {
                // Without a reply the client tries another server. An error would be fatal to it.
                return self.close(CloseReason::Login(why.into()));
            } else {
                Ok(None)
            }
        } else {
            let Ok(SaslToken { token: Some(token) }) = SaslToken::from_slice(body) else {
                return self.close(CloseReason::Protocol(MALFORMED));
            };
            if self.sasl.is_kerberos(config, token) {
                let token = token.to_vec();
                self.offloaded = Some(Box::new(Offloaded::KerberosToken { xid, token }));
                return;
            }
            self.sasl.take(config, connection, token)
        };
        self.reply_to_login(op, xid, reply, None);
    }

    /// Returns true if the client has logged in as the server requires, or does not have to.
    pub(super) fn has_required_login(&self) -> bool {
        let config = &self.service.config;
        let is_login = |id: &Id<'_>| config.accepts_login_by(&id.scheme);
        !config.demands_login() || self.connection.ids().iter().any(is_login)
    }

    /// Returns true if the server admits only clients with a certificate, and this one has none.
    /// Unlike any other login, a certificate is known before the connect request.
    pub(super) fn lacks_required_certificate(&self) -> bool {
        let config = &self.service.config;
        let mut schemes = config.enforce_auth_schemes.iter();
        config.accepts_login_by("x509")
            && schemes.all(|scheme| scheme == "x509")
            && !self.has_required_login()
    }

    /// Takes the Kerberos token that awaits verification, if any. The caller must then call
    /// [`finish_kerberos_step`](Self::finish_kerberos_step).
    pub(crate) fn take_kerberos_token(&mut self) -> Option<Vec<u8>> {
        match self.offloaded.as_deref_mut()? {
            Offloaded::KerberosToken { token, .. } => Some(std::mem::take(token)),
            Offloaded::LoadReport { .. } => None,
        }
    }

    /// Responds to the Kerberos token, and resumes taking requests.
    pub(crate) fn finish_kerberos_step(
        &mut self,
        outcome: Result<KerberosStep, quorate_kerberos::Error>,
    ) {
        let Some(Offloaded::KerberosToken { xid, .. }) = self.offloaded.take().map(|it| *it) else {
            return;
        };
        let (step, error) = match outcome {
            Ok(step) => (Some(step), None),
            Err(error) => (None, Some(error)),
        };
        let config = &self.service.config;
        let connection = &self.connection;
        let reply = self.sasl.take_kerberos(config, connection, step);
        if let (Ok(_), Some(error)) = (&reply, &error)
            && self.service.limits.may_warn()
        {
            let address = connection.address();
            tracing::warn!(%address, "Kerberos login failed, continuing unauthenticated: {error}");
        }
        self.reply_to_login(OpCode::Sasl, xid, reply, error);
    }

    /// Sends the reply, and closes the connection if it is an error.
    fn reply_to_login(
        &mut self,
        op: OpCode,
        xid: i32,
        reply: SaslReply,
        kerberos: Option<quorate_kerberos::Error>,
    ) {
        let (err, token, why) = match reply {
            Ok(token) => (ErrorCode::OK, token, String::new()),
            Err(Rejection { err, why }) => (err, None, why),
        };
        let kerberos = kerberos.filter(|_| err != ErrorCode::OK);
        frame::write(&mut self.output.bytes, |out| {
            ReplyHeader { xid, zxid: 0, err }.encode(out);
            if op == OpCode::Sasl {
                let token = token.as_deref();
                SaslToken { token }.encode(out);
            }
            // Other clients ignore the bytes after the token.
            out.extend(kerberos.iter().flat_map(|error| error.cause.report()));
        });
        self.count_reply();
        if err != ErrorCode::OK {
            if let Some(audit) = &self.service.audit {
                audit.failed_login(self.service.now(), &self.connection);
            }
            self.close(match kerberos {
                Some(error) => CloseReason::Kerberos(Box::new(error)),
                None => CloseReason::Login(why.into()),
            });
        }
    }
}
