//! The arguments that name a key: a plain key of a bucket, or an item of a group.

use bytes::Bytes;
use clap::Args;
use dynamo::{
    ident::{BUCKET_DEFAULT, KEY_BYTES_MAX},
    operation::Address,
};

use crate::{
    arguments,
    encoding::{self, Encoding},
    exit::CommandError,
};

/// The key that a command is about, and its encoding.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyArguments {
    /// The key, as text unless --key-hex or --base64 is given.
    #[arg(value_name = "KEY", allow_negative_numbers = true)]
    key: String,

    /// Interpret KEY as hexadecimal.
    #[arg(long, conflicts_with = "base64")]
    key_hex: bool,

    /// Interpret KEY and any value as base64.
    #[arg(long)]
    pub(super) base64: bool,

    /// Bucket name.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET_DEFAULT, value_parser = arguments::bucket)]
    bucket: String,

    /// Use this ordered group of the bucket. KEY is then the sort key of an item.
    #[arg(long, value_name = "NAME", value_parser = arguments::group)]
    group: Option<String>,
}

impl KeyArguments {
    /// Where the key is stored.
    pub(crate) fn address(&self) -> Result<Address, CommandError> {
        let notation = match (self.key_hex, self.base64) {
            (true, _) => Encoding::Hex,
            (false, true) => Encoding::Base64,
            (false, false) => Encoding::Text,
        };
        let key = encoding::parse("key", &self.key, notation)?;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(CommandError::usage(format!(
                "a key must be 1 to {KEY_BYTES_MAX} bytes long, but this one has {}",
                key.len()
            )));
        }
        let address = Address::named(&self.bucket, self.group.as_deref().map(str::as_bytes), key);
        address.check().map_err(|error| CommandError::usage(error.to_string()))?;
        Ok(address)
    }

    /// Decodes an argument that follows the key; `what` names it in the error.
    pub(super) fn value(&self, what: &str, text: &str) -> Result<Bytes, CommandError> {
        encoding::parse(what, text, if self.base64 { Encoding::Base64 } else { Encoding::Text })
    }

    /// Returns the command-line arguments that name this key, for use in a suggested command.
    pub(super) fn repeated(&self) -> String {
        let mut text = String::new();
        if self.bucket != BUCKET_DEFAULT {
            text.push_str(&format!("--bucket {} ", self.bucket));
        }
        if let Some(group) = &self.group {
            text.push_str(&format!("--group={} ", encoding::in_shell(group)));
        }
        if self.key_hex {
            text.push_str("--key-hex ");
        }
        if self.base64 {
            text.push_str("--base64 ");
        }
        text + &encoding::in_shell(&self.key)
    }
}
