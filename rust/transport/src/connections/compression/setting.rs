//! The user's choice of when to compress.

/// When this process compresses what it sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// On links on which it was measured to save time.
    #[default]
    Auto,
    /// On every link, whatever it measures, for tests.
    Always,
    /// Never, and peers do not compress what they send to it.
    Off,
}

impl Compression {
    /// The variable that sets it.
    pub const VARIABLE: &str = "WEFT_COMPRESSION";

    /// Parses the variable's value.
    ///
    /// # Errors
    /// What is wrong with it, as a sentence.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "" | "auto" => Ok(Self::Auto),
            "always" => Ok(Self::Always),
            "off" => Ok(Self::Off),
            other => Err(format!("{} must be one of auto, always, off, not {other:?}", Self::VARIABLE)),
        }
    }
}
