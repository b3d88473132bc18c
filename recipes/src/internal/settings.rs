//! The settings that recipes have in common.

use std::fmt;

use quorate_client::{Acl, Client};

use crate::internal::requests::Requests;
use crate::internal::runtime::env::process_name;
use crate::internal::wait_log::WaitLog;
use crate::internal::writes::path_creation::CreatePath;
use crate::internal::writes::protect::NodeSpec;
use crate::layout::{Layout, Naming};

/// The path of a recipe, and how it creates znodes.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) client: Client,
    pub(crate) path: String,
    /// How many znodes at the end of the path may be containers: those that only this recipe uses,
    /// and that every participant re-creates.
    pub(crate) containers: usize,
    pub(crate) layout: Layout,
    pub(crate) data: Vec<u8>,
    /// The ACL that the application has set.
    pub(crate) acl: Option<Vec<Acl<'static>>>,
}

/// Omits the data, and the ACL, which may contain passwords or their hashes.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("client", &self.client)
            .field("path", &self.path)
            .field("layout", &self.layout)
            .finish_non_exhaustive()
    }
}

impl Settings {
    pub(crate) fn new(client: &Client, path: impl Into<String>) -> Self {
        Settings {
            client: client.clone(),
            path: path.into(),
            containers: 1,
            layout: Layout::default(),
            data: Vec::new(),
            acl: None,
        }
    }

    /// Like [`new`](Self::new), for a recipe whose znodes name this process by default.
    pub(crate) fn named(client: &Client, path: impl Into<String>) -> Self {
        Settings {
            data: process_name(client).into(),
            ..Settings::new(client, path)
        }
    }

    /// Sets the layout of a recipe that interoperates with other libraries.
    pub(crate) fn share(&mut self, layout: Layout) {
        self.layout = layout;
        self.containers = match layout {
            Layout::Curator => 1,
            // kazoo creates the path once per object, and then assumes that it exists.
            Layout::Kazoo => 0,
        };
    }

    pub(crate) fn requests(&self) -> Requests<'_> {
        Requests::new(&self.client)
    }

    pub(crate) fn wait_log(&self, recipe: &'static str) -> WaitLog<'_> {
        WaitLog::new(&self.client, recipe, &self.path)
    }

    /// Returns the same settings, bound to the current session.
    pub(crate) fn in_this_session(&self) -> Self {
        Settings {
            client: self.client.this_session(),
            ..self.clone()
        }
    }

    /// Returns the settings for a part of this recipe at another path, with the same client and ACL.
    pub(crate) fn part(&self, path: impl Into<String>) -> Self {
        Settings {
            acl: self.acl.clone(),
            ..Settings::new(&self.client, path)
        }
    }

    /// Returns whether the data has nothing of the application.
    pub(crate) fn is_blank(&self) -> bool {
        self.data.is_empty() || self.data == process_name(&self.client).as_bytes()
    }

    /// Returns where and how to create znodes with these names.
    pub(crate) fn node_spec(&self, naming: Naming) -> NodeSpec<'_> {
        NodeSpec {
            client: &self.client,
            path: &self.path,
            containers: self.containers,
            create_path: CreatePath::LikeSiblings,
            naming,
            data: &self.data,
            acl: self.acl.as_deref(),
            is_blank: self.is_blank(),
        }
    }
}

/// Defines the setters of a recipe that has a field `settings`, one for each name.
macro_rules! setters {
    ($($setter:ident),*) => {
        $(setters!(@$setter);)*

        /// Returns the path.
        pub fn path(&self) -> &str {
            &self.settings.path
        }
    };
    (@layout) => {
        /// Sets the znode layout, to interoperate with Curator or kazoo.
        pub fn layout(mut self, layout: $crate::Layout) -> Self {
            self.settings.share(layout);
            self
        }
    };
    (@data) => {
        /// Sets the data of the znode that represents this process, such as its address. kazoo reads
        /// it as text. It defaults to `HOST:PID` for locks, semaphores and jobs, and is empty for
        /// barriers and elections.
        pub fn data(mut self, data: impl Into<String>) -> Self {
            self.settings.data = data.into().into_bytes();
            self
        }

        /// Like [`data`](Self::data), but for any payload. Other clients read it with
        /// [`Contender::payload`](crate::Contender::payload).
        ///
        /// # Errors
        ///
        /// [`Error::Payload`](crate::Error::Payload) if the value cannot be encoded.
        pub fn payload(mut self, payload: &impl $crate::Payload) -> Result<Self, $crate::Error> {
            self.settings.data = $crate::payload::encode(&self.settings.path, payload)?;
            Ok(self)
        }
    };
    (@acl) => {
        /// Sets the ACL of the znodes that are created. By default, they are
        /// [protected like their ancestors](crate#access-control). All participants need
        /// permission to read the path and to create and delete its children.
        pub fn acl(mut self, acl: impl Into<Vec<$crate::Acl<'static>>>) -> Self {
            self.settings.acl = Some(acl.into());
            self
        }
    };
}
pub(crate) use setters;
