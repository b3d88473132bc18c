//! Responses, from their encoding until they are sent.

pub(super) mod backlogs;
pub(super) mod buffers;
pub(super) mod output;
pub(super) mod response;
