//! Stubs for the admin and metrics ports in a build without HTTP support.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::config::Config;
use crate::pipeline::Service;
use crate::runtime::standalone::LoggerWaker;
use crate::runtime::tls::TlsError;
use crate::storage::Storage;

#[derive(Debug)]
pub(crate) struct AdminListeners;

impl AdminListeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, TlsError> {
        if config.admin_enabled || config.prometheus_enabled {
            tracing::warn!(
                "admin and metrics ports are unavailable: this server was built without the http \
                 feature"
            );
        }
        Ok(AdminListeners)
    }

    pub(crate) fn serve(
        self,
        _: &Arc<Service>,
        _: &Storage,
        _: Option<Arc<LoggerWaker>>,
    ) -> AdminPorts {
        AdminPorts
    }
}

#[derive(Debug)]
pub(crate) struct AdminPorts;

impl AdminPorts {
    pub(crate) async fn close(&mut self) {}

    pub(crate) fn admin(&self) -> Option<SocketAddr> {
        None
    }

    pub(crate) fn metrics(&self) -> Option<SocketAddr> {
        None
    }

    pub(crate) fn secure_metrics(&self) -> Option<SocketAddr> {
        None
    }
}
