//! How serde treats the content of a page.

/// Copies the content of a page at once. By default, serde would visit each byte.
pub(super) mod page {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::sharing::Bytes;

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Bytes::from)
    }
}

/// As [`page`], for content that may be absent.
pub(super) mod optional_page {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::sharing::Bytes;

    #[derive(Serialize, Deserialize)]
    struct Page(#[serde(with = "super::page")] Bytes);

    pub fn serialize<S: Serializer>(bytes: &Option<Bytes>, serializer: S) -> Result<S::Ok, S::Error> {
        bytes.clone().map(Page).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(|Page(bytes)| bytes))
    }
}
