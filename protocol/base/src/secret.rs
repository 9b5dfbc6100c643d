//! Text that must not appear in a log.

use serde::{Deserialize, Serialize};

/// Value of a variable. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(transparent)]
#[debug("Secret(..)")]
pub struct Secret(pub String);
