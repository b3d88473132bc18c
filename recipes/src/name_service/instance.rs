//! An instance of a service, in Curator's JSON format.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::de::value::UnitDeserializer;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use uuid::Uuid;

/// An instance of a service, with an optional payload.
///
/// Java consumers need an `@class` key in payloads that are JSON objects, but not in strings or
/// numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
#[doc(alias = "ServiceInstance")]
pub struct Instance<P = serde_json::Value> {
    /// The name of the service.
    pub name: String,
    /// The id, unique within the service.
    pub id: String,
    /// The host.
    #[serde(default)]
    pub address: Option<String>,
    /// The port.
    #[serde(default, deserialize_with = "port")]
    pub port: Option<u16>,
    /// The TLS port.
    #[serde(default, deserialize_with = "port")]
    pub ssl_port: Option<u16>,
    /// The application's payload. If `P` is `()`, any stored payload is ignored.
    #[serde(default = "Option::default", deserialize_with = "payload")]
    #[serde(bound(deserialize = "P: Deserialize<'de>"))]
    pub payload: Option<P>,
    /// The registration time, in milliseconds since the Unix epoch.
    #[serde(default, rename = "registrationTimeUTC")]
    pub registration_time_utc: i64,
    /// The lifetime of the registration.
    #[serde(default)]
    pub service_type: ServiceType,
    /// A template for the instance's URI.
    #[serde(default)]
    pub uri_spec: Option<UriSpec>,
    /// Whether clients should use the instance; `None` means yes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
}

/// The lifetime of an [`Instance`]'s registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ServiceType {
    /// Removed when the registering session ends.
    #[default]
    Dynamic,
    /// Like `Dynamic`, with a sequence number in the name. This crate can discover such instances,
    /// but not register them.
    DynamicSequential,
    /// Remains until it is withdrawn.
    Static,
    /// Remains until it is withdrawn.
    Permanent,
}

/// A template for the URI of an instance, as Curator defines it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UriSpec {
    /// The parts.
    pub parts: Vec<UriPart>,
}

/// A part of a [`UriSpec`]: literal text, or the name of a variable such as `address` or `port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UriPart {
    /// The text or the name.
    pub value: String,
    /// Whether the value names a variable.
    pub variable: bool,
}

impl Instance {
    /// Like [`new`](Self::new), but needs no type annotation: the payload, if any, is a JSON value.
    pub fn named(name: impl Into<String>) -> Self {
        Instance::new(name)
    }
}

impl<P> Instance<P> {
    /// Creates an instance of the service `name` with a random id.
    pub fn new(name: impl Into<String>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Instance {
            name: name.into(),
            id: Uuid::new_v4().to_string(),
            address: None,
            port: None,
            ssl_port: None,
            payload: None,
            registration_time_utc: now
                .map_or(0, |now| i64::try_from(now.as_millis()).unwrap_or(i64::MAX)),
            service_type: ServiceType::Dynamic,
            uri_spec: None,
            enabled: None,
        }
    }

    /// Sets the id.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets the host.
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// Sets the port.
    #[must_use]
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Sets the payload.
    #[must_use]
    pub fn payload(mut self, payload: P) -> Self {
        self.payload = Some(payload);
        self
    }

    /// Returns the URI from the [template](Instance::uri_spec), if there is one.
    pub fn uri(&self) -> Option<String> {
        let parts = self.uri_spec.as_ref()?.parts.iter();
        Some(parts.map(|part| self.part(part)).collect())
    }

    fn part(&self, part: &UriPart) -> String {
        let number = |number: Option<u16>| number.map_or_default(|port| port.to_string());
        match (part.variable, part.value.as_str()) {
            (false, text) => text.to_owned(),
            (true, "scheme") => match self.ssl_port {
                Some(_) => "https".to_owned(),
                None => "http".to_owned(),
            },
            (true, "name") => self.name.clone(),
            (true, "id") => self.id.clone(),
            (true, "address") => self.address.clone().unwrap_or_default(),
            (true, "port") => number(self.port),
            (true, "ssl-port") => number(self.ssl_port),
            (true, "registration-time-utc") => self.registration_time_utc.to_string(),
            (true, "service-type") => match self.service_type {
                ServiceType::Dynamic => "dynamic",
                ServiceType::DynamicSequential => "dynamic_sequential",
                ServiceType::Static => "static",
                ServiceType::Permanent => "permanent",
            }
            .to_owned(),
            (true, "[") => "{".to_owned(),
            (true, "]") => "}".to_owned(),
            (true, _) => String::new(),
        }
    }
}

/// The bounds on the payload of an [`Instance`].
pub trait InstancePayload: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl<P: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> InstancePayload for P {}

/// Deserializes a payload, or skips it if `P` is a unit type.
fn payload<'de, D: Deserializer<'de>, P: Deserialize<'de>>(
    payload: D,
) -> Result<Option<P>, D::Error> {
    if size_of::<P>() == 0 && P::deserialize(UnitDeserializer::<D::Error>::new()).is_ok() {
        return IgnoredAny::deserialize(payload).map(|_| None);
    }
    Option::deserialize(payload)
}

/// Deserializes a port. Some programs write -1 or another invalid number for "none".
fn port<'de, D: Deserializer<'de>>(port: D) -> Result<Option<u16>, D::Error> {
    let port = Option::<i64>::deserialize(port)?;
    Ok(port.and_then(|port| u16::try_from(port).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_written_with_curators_keys() {
        let mut instance = Instance::<String>::new("mail")
            .id("7")
            .address("host")
            .port(25);
        instance.registration_time_utc = 1;
        let json = serde_json::to_string(&instance).unwrap();
        assert_eq!(
            json,
            r#"{"name":"mail","id":"7","address":"host","port":25,"sslPort":null,"payload":null,"registrationTimeUTC":1,"serviceType":"DYNAMIC","uriSpec":null}"#
        );
    }

    #[test]
    fn instances_from_curator_are_parsed() {
        let json = r#"{"name":"mail","id":"7","address":"host","port":25,"sslPort":443,
            "payload":{"@class":"a.B","x":1},"registrationTimeUTC":1,"serviceType":"STATIC",
            "uriSpec":{"parts":[{"value":"scheme","variable":true},{"value":"://","variable":false},
            {"value":"address","variable":true}]},"enabled":false,"unknown":true}"#;
        let instance: Instance = serde_json::from_str(json).unwrap();
        assert_eq!(instance.uri().unwrap(), "https://host");
        assert_eq!(instance.payload.as_ref().unwrap()["@class"], "a.B");
        assert_eq!(instance.service_type, ServiceType::Static);
        let ignored: Instance<()> = serde_json::from_str(json).unwrap();
        assert_eq!((ignored.port, ignored.payload), (Some(25), None));
        let again = serde_json::to_string(&instance).unwrap();
        assert_eq!(serde_json::from_str::<Instance>(&again).unwrap(), instance);
        let short: Instance = serde_json::from_str(r#"{"name":"mail","id":"7"}"#).unwrap();
        assert_eq!((short.port, short.enabled), (None, None));
        // Apache Druid's registration when TLS is off.
        let druid = r#"{"name":"druid/broker","id":"7","port":8082,"sslPort":-1}"#;
        let druid: Instance = serde_json::from_str(druid).unwrap();
        assert_eq!((druid.port, druid.ssl_port), (Some(8082), None));
    }
}
