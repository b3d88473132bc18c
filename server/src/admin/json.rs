//! JSON formatted exactly as ZooKeeper does, because scripts match on the text: fields keep their
//! order, colons have a space on both sides, and arrays are on one line.

use std::fmt;

use crate::escape;

/// A JSON value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Creates a list.
    pub(crate) fn list<T: Into<Json>>(items: impl IntoIterator<Item = T>) -> Self {
        Json::List(items.into_iter().map(Into::into).collect())
    }

    /// Creates an object.
    #[cfg(feature = "http")]
    pub(crate) fn object<K: ToString, V: Into<Json>>(
        fields: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let field = |(key, value): (K, V)| (key.to_string(), value.into());
        Json::Object(fields.into_iter().map(field).collect())
    }

    /// Returns an object with the fields of this one, and then those of `more`.
    pub(crate) fn and(self, more: Json) -> Self {
        let fields = [self, more].into_iter().flat_map(|json| match json {
            Json::Object(fields) => fields,
            _ => Vec::new(),
        });
        Json::Object(fields.collect())
    }

    fn write(&self, depth: usize, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Json::Null => out.write_str("null"),
            Json::Bool(value) => write!(out, "{value}"),
            Json::Integer(number) => write!(out, "{number}"),
            Json::Float(number) if number.is_finite() => write!(out, "{number:?}"),
            Json::Float(number) => write!(out, "\"{number}\""),
            Json::Text(text) => write_text(text, out),
            Json::List(items) if items.is_empty() => out.write_str("[ ]"),
            Json::List(items) => {
                let mut before = "[ ";
                for item in items {
                    out.write_str(before)?;
                    item.write(depth, out)?;
                    before = ", ";
                }
                out.write_str(" ]")
            }
            Json::Object(fields) if fields.is_empty() => out.write_str("{ }"),
            Json::Object(fields) => {
                let mut before = "{";
                for (key, value) in fields {
                    write!(out, "{before}\n{:1$}", "", 2 * (depth + 1))?;
                    write_text(key, out)?;
                    out.write_str(" : ")?;
                    value.write(depth + 1, out)?;
                    before = ",";
                }
                write!(out, "\n{:1$}}}", "", 2 * depth)
            }
        }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(0, out)
    }
}

fn write_text(text: &str, out: &mut fmt::Formatter<'_>) -> fmt::Result {
    out.write_str("\"")?;
    let mut plain = 0;
    for (at, char) in text.char_indices() {
        // JSON allows DEL, C1 and bidirectional controls, but a terminal would interpret them.
        if !escape::is_special(char) && char != '"' && char != '\\' {
            continue;
        }
        out.write_str(&text[plain..at])?;
        plain = at + char.len_utf8();
        match char {
            '"' | '\\' => write!(out, "\\{char}")?,
            '\n' => out.write_str("\\n")?,
            '\r' => out.write_str("\\r")?,
            '\t' => out.write_str("\\t")?,
            _ => write!(out, "\\u{:04X}", u32::from(char))?,
        }
    }
    out.write_str(&text[plain..])?;
    out.write_str("\"")
}

macro_rules! from {
    ($($type:ty, $value:ident => $json:expr;)+) => {$(
        impl From<$type> for Json {
            fn from($value: $type) -> Self {
                $json
            }
        }
    )+};
}

from! {
    bool, value => Json::Bool(value);
    i32, number => Json::Integer(number.into());
    i64, number => Json::Integer(number.into());
    u16, number => Json::Integer(number.into());
    u32, number => Json::Integer(number.into());
    u64, number => Json::Integer(number.into());
    usize, number => Json::Integer(number as i128);
    f64, number => Json::Float(number);
    &str, text => Json::Text(text.to_owned());
    String, text => Json::Text(text);
}

impl<T: Into<Json>> From<Option<T>> for Json {
    fn from(value: Option<T>) -> Self {
        value.map_or(Json::Null, Into::into)
    }
}

/// Creates an object, with its fields in the given order.
macro_rules! object {
    ($($key:literal: $value:expr),* $(,)?) => {
        $crate::admin::json::Json::Object(vec![
            $(($key.to_owned(), $crate::admin::json::Json::from($value))),*
        ])
    };
}
pub(crate) use object;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_layout_matches_zookeeper() {
        let json = object! {
            "text": "a \"b\"\\\n\u{1}\u{9b}é",
            "numbers": Json::list([1, 2]),
            "none": Json::list::<Json>([]),
            "rows": Json::list([object! { "id": u64::MAX, "ratio": 11.5 }, object! {}]),
            "error": Json::Null,
        };
        let expected = "{\n  \"text\" : \"a \\\"b\\\"\\\\\\n\\u0001\\u009Bé\",\n  \"numbers\" : [ 1, 2 ],\n  \
                        \"none\" : [ ],\n  \"rows\" : [ {\n    \"id\" : 18446744073709551615,\n    \
                        \"ratio\" : 11.5\n  }, { } ],\n  \"error\" : null\n}";
        assert_eq!(json.to_string(), expected);
    }
}
