//! Builds the API's large views for unit tests, from JSON with only the fields that matter.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_path_to_error::Segment;

/// Deserializes `value`, and gives each missing field the empty value of its type, or the first
/// variant.
///
/// # Panics
/// If a field has another type, or is missing and has no empty value.
pub fn from_value<T: DeserializeOwned>(mut value: Value) -> T {
    let mut guess = String::new();
    let mut candidates = Vec::new();
    loop {
        let error = match serde_path_to_error::deserialize(&value) {
            Ok(view) => return view,
            Err(error) => error,
        };
        let at = String::from_iter(error.path().iter().map(|segment| match segment {
            Segment::Seq { index } => format!("/{index}"),
            other => format!("/{other}"),
        }));
        let message = error.inner().to_string();
        if let Some(variants) = message.strip_prefix("unknown variant ``") {
            candidates.extend(variants.split('`').nth(1).map(Value::from));
        }
        if let Some(field) = message.strip_prefix("missing field `") {
            let field = field.trim_end_matches('`');
            (guess, candidates) =
                (format!("{at}/{field}"), vec![json!({}), json!([]), json!(""), json!(0)]);
            value.pointer_mut(&at).unwrap_or_else(|| panic!("{error}"))[field] = json!(false);
        } else {
            match (value.pointer_mut(&guess), candidates.pop()) {
                (Some(field), Some(candidate)) => *field = candidate,
                _ => panic!("{guess}: {error}"),
            }
        }
    }
}
