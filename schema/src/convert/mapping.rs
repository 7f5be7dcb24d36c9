//! Maps plain Rust structs to Cap'n Proto structs by field name, so that an infrequent message needs no encoder
//! and no decoder of its own. The names are looked up in the schema at run time, which is too slow for the messages of
//! reads and writes: those use the generated accessors.
//!
//! A mapping that does not match the schema panics whatever the input, so a round trip in a test finds it.

use bytes::Bytes;
use capnp::{
    dynamic_list, dynamic_struct,
    dynamic_value::{Builder, Enum, Reader},
    schema,
};
use dynamo::{ident::NodeId, layout::NodeIndex, operation::Failure, upgrade::ClusterVersion};
use serde::{Serialize, Serializer};

use super::{
    ReplyHeader, RequestHeader, bounded_data, check_limit, decode_failure, decode_fixed, encode_failure, lenient_text,
    list_length, malformed, strict_text,
};
use crate::common_capnp::{error, reply_header, request_header};

/// Maximum length of a list without a limit of its own. It is enough for an entry per node of the largest ring, and for
/// several times the default of `admission.connections_max`.
pub const LIST_MAX: usize = 65_536;

const MISMATCH: &str = "a mapping matches the schema";

/// A type that has a Cap'n Proto form.
pub trait Mapped: Sized {
    /// Whether the type can be a whole message. Any other type stands for the first field after the header and error.
    const IS_STRUCT: bool = false;

    fn read(source: Source<'_>) -> Result<Self, Failure>;
    fn write(&self, target: Target<'_>);
}

/// A received value, which is untrusted.
#[derive(Clone, Copy)]
pub struct Source<'m> {
    pub(super) value: Reader<'m>,
    /// The field's name, for errors.
    name: &'static str,
    /// The maximum length of a list or of data, if the field has one.
    limit: Option<usize>,
    /// Text in a request identifies something, so it must be valid. Text in a reply is only displayed.
    is_request: bool,
}

/// The place in a message that a value is written to.
#[allow(clippy::large_enum_variant, reason = "it lives only on the stack, for one write")]
pub enum Target<'m> {
    Message(dynamic_struct::Builder<'m>),
    Field(dynamic_struct::Builder<'m>, schema::Field),
    Element(dynamic_list::Builder<'m>, u32),
}

/// Reads a request, except for its header.
pub fn read_request<'m, T: Mapped>(wire: impl Into<Reader<'m>>) -> Result<T, Failure> {
    read_body(Source { value: wire.into(), name: "request", limit: None, is_request: true })
}

/// Reads a request with its header.
pub fn read_call<'m, T: Mapped>(wire: impl Into<Reader<'m>>) -> Result<(RequestHeader, T), Failure> {
    let request = Source { value: wire.into(), name: "request", limit: None, is_request: true };
    Ok((Place::take(&"header", request)?, read_body(request)?))
}

/// Reads a reply, or fails with the error that it contains.
pub fn read_reply<'m, T: Mapped>(wire: impl Into<Reader<'m>>) -> Result<T, Failure> {
    let reply = Source { value: wire.into(), name: "reply", limit: None, is_request: false };
    if reply.has("error") {
        return Err(decode_failure(reply.field("error")?.value.downcast_struct::<error::Owned>()));
    }
    read_body(reply)
}

/// Writes a request, except for its header.
pub fn write_request<'m, T: Mapped>(request: &T, wire: impl Into<Builder<'m>>) {
    write_body(request, wire.into().downcast());
}

/// Writes a request with its header.
pub fn write_call<'m, T: Mapped>(header: &RequestHeader, request: &T, wire: impl Into<Builder<'m>>) {
    let mut wire: dynamic_struct::Builder<'_> = wire.into().downcast();
    "header".put(header, &mut wire);
    write_body(request, wire);
}

/// Writes the header, and the reply or the error.
pub fn write_reply<'m, T: Mapped>(reply: &Result<T, Failure>, header: &ReplyHeader, wire: impl Into<Builder<'m>>) {
    let mut wire: dynamic_struct::Builder<'_> = wire.into().downcast();
    "header".put(header, &mut wire);
    match reply {
        Ok(reply) => write_body(reply, wire),
        Err(failure) => {
            encode_failure(wire.init_named("error").expect(MISMATCH).downcast_struct::<error::Owned>(), failure);
        }
    }
}

fn read_body<T: Mapped>(message: Source<'_>) -> Result<T, Failure> {
    T::read(if T::IS_STRUCT { message } else { message.field(first_field(message.fields().get_schema()))? })
}

fn write_body<T: Mapped>(body: &T, mut message: dynamic_struct::Builder<'_>) {
    let schema = message.get_schema();
    let target = if T::IS_STRUCT {
        Target::Message(message.reborrow())
    } else {
        Target::field(&mut message, first_field(schema))
    };
    body.write(target);
}

fn first_field(schema: schema::StructSchema) -> &'static str {
    let mut names = schema.get_fields().expect(MISMATCH).iter().map(name_of);
    names.find(|name| !matches!(*name, "header" | "error")).expect(MISMATCH)
}

fn name_of(field: schema::Field) -> &'static str {
    field.get_proto().get_name().ok().and_then(|name| name.to_str().ok()).expect(MISMATCH)
}

/// Finds a field by its name in the schema, or by that name in snake case. A path before the name is only for errors.
fn find(schema: schema::StructSchema, name: &str) -> schema::Field {
    let mut camel_case = String::with_capacity(name.len());
    let mut is_word_start = false;
    for letter in name.rsplit_once('.').map_or(name, |(_, name)| name).chars() {
        if letter != '_' {
            camel_case.push(if is_word_start { letter.to_ascii_uppercase() } else { letter });
        }
        is_word_start = letter == '_';
    }
    schema.get_field_by_name(&camel_case).expect(MISMATCH)
}

impl<'m> Source<'m> {
    fn fields(self) -> dynamic_struct::Reader<'m> {
        self.value.downcast()
    }

    /// Whether a pointer field is not null.
    fn has(self, name: &str) -> bool {
        self.fields().has(find(self.fields().get_schema(), name)).expect(MISMATCH)
    }

    /// The bytes of a data field that has at most `bytes_max` of them.
    pub(super) fn data(self, bytes_max: usize) -> Result<Bytes, Failure> {
        bounded_data(self.name, Ok(self.value.downcast()), bytes_max)
    }

    pub(super) fn enumerant(self) -> u16 {
        self.value.downcast::<Enum>().get_value()
    }

    fn field(self, name: &'static str) -> Result<Self, Failure> {
        let value = self.fields().get(find(self.fields().get_schema(), name));
        Ok(Self { value: value.map_err(|error| malformed(name, error))?, name, limit: None, ..self })
    }
}

impl<'m> Target<'m> {
    pub(super) fn field(fields: &'m mut dynamic_struct::Builder<'_>, name: &str) -> Self {
        let field = find(fields.get_schema(), name);
        Self::Field(fields.reborrow(), field)
    }

    pub(super) fn set(self, value: Reader<'_>) {
        match self {
            Self::Message(_) => panic!("{MISMATCH}"),
            Self::Field(mut fields, field) => fields.set(field, value).expect(MISMATCH),
            Self::Element(mut list, index) => list.set(index, value).expect(MISMATCH),
        }
    }

    pub(super) fn init_struct(self) -> dynamic_struct::Builder<'m> {
        match self {
            Self::Message(fields) => fields,
            Self::Field(fields, field) => fields.init(field).expect(MISMATCH).downcast(),
            Self::Element(list, index) => list.get(index).expect(MISMATCH).downcast(),
        }
    }
}

/// Where a Rust field is in a Cap'n Proto struct. Usually that is just a field name.
pub(super) trait Place<T> {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure>;
    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>);
}

/// A list or data field with a maximum length. A longer one is refused, not truncated.
pub(super) struct AtMost(pub(super) &'static str, pub(super) usize);

/// A pointer field that is null for `None`.
pub(super) struct Nullable(pub(super) &'static str);

/// A pointer field that has the default value if it is null.
pub(super) struct OrDefault(pub(super) &'static str);

/// Text that is only displayed, so that even a request is not refused for it.
pub(super) struct Displayed(pub(super) &'static str);

/// A struct whose fields are among those of the struct that contains it.
pub(super) struct Inline;

/// A field of another type, with the conversions from and to that type.
pub(super) struct Converted<W, T>(pub(super) &'static str, pub(super) fn(W) -> T, pub(super) fn(&T) -> W);

impl<T: Mapped> Place<T> for &'static str {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure> {
        T::read(fields.field(self)?)
    }

    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>) {
        value.write(Target::field(fields, self));
    }
}

impl<T: Mapped> Place<T> for AtMost {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure> {
        T::read(Source { limit: Some(self.1), ..fields.field(self.0)? })
    }

    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>) {
        self.0.put(value, fields);
    }
}

impl<T: Mapped> Place<Option<T>> for Nullable {
    fn take(&self, fields: Source<'_>) -> Result<Option<T>, Failure> {
        fields.has(self.0).then(|| self.0.take(fields)).transpose()
    }

    fn put(&self, value: &Option<T>, fields: &mut dynamic_struct::Builder<'_>) {
        if let Some(value) = value {
            self.0.put(value, fields);
        }
    }
}

impl<T: Mapped + Default> Place<T> for OrDefault {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure> {
        Nullable(self.0).take(fields).map(Option::unwrap_or_default)
    }

    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>) {
        self.0.put(value, fields);
    }
}

impl Place<String> for Displayed {
    fn take(&self, fields: Source<'_>) -> Result<String, Failure> {
        Ok(self.0.take(Source { is_request: false, ..fields }).unwrap_or_default())
    }

    fn put(&self, value: &String, fields: &mut dynamic_struct::Builder<'_>) {
        self.0.put(value, fields);
    }
}

impl<T: Mapped> Place<T> for Inline {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure> {
        T::read(fields)
    }

    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>) {
        value.write(Target::Message(fields.reborrow()));
    }
}

impl<W: Mapped, T> Place<T> for Converted<W, T> {
    fn take(&self, fields: Source<'_>) -> Result<T, Failure> {
        self.0.take(fields).map(self.1)
    }

    fn put(&self, value: &T, fields: &mut dynamic_struct::Builder<'_>) {
        self.0.put(&self.2(value), fields);
    }
}

/// Maps a struct field by field. A field has the same name in the schema, unless a [`Place`] follows it.
macro_rules! map_fields {
    (@place $field:ident) => { stringify!($field) };
    (@place $field:ident $place:expr) => { $place };
    ($type:ident: $($field:ident $(= $place:expr)?),+ $(,)?) => {
        const _: () = {
            use $crate::convert::mapping::{Mapped, Place, Source, Target};

            impl Mapped for $type {
                const IS_STRUCT: bool = true;

                fn read(source: Source<'_>) -> Result<Self, dynamo::operation::Failure> {
                    Ok(Self { $($field: Place::take(&map_fields!(@place $field $($place)?), source)?),+ })
                }

                fn write(&self, target: Target<'_>) {
                    let mut fields = target.init_struct();
                    $(Place::put(&map_fields!(@place $field $($place)?), &self.$field, &mut fields);)+
                }
            }
        };
    };
}

/// Maps a type with functions that use the generated accessors of a struct.
macro_rules! map_with {
    ($type:ty: $wire:ty, $decode:expr, $encode:expr) => {
        const _: () = {
            use $crate::convert::mapping::{Mapped, Source, Target};

            impl Mapped for $type {
                const IS_STRUCT: bool = true;

                fn read(source: Source<'_>) -> Result<Self, dynamo::operation::Failure> {
                    $decode(source.value.downcast_struct::<$wire>())
                }

                fn write(&self, target: Target<'_>) {
                    $encode(self, target.init_struct().downcast::<$wire>());
                }
            }
        };
    };
}

/// Maps types that Cap'n Proto stores in one field.
macro_rules! map_values {
    ($($type:ty: |$source:ident| $read:expr, |$value:ident| $write:expr;)+) => {$(
        impl Mapped for $type {
            fn read($source: Source<'_>) -> Result<Self, Failure> {
                $read
            }

            fn write(&self, target: Target<'_>) {
                let $value = self;
                target.set($write.into());
            }
        }
    )+};
}

pub(super) use {map_fields, map_values, map_with};

map_values! {
    bool: |source| Ok(source.value.downcast()), |value| *value;
    u8: |source| Ok(source.value.downcast()), |value| *value;
    u16: |source| Ok(source.value.downcast()), |value| *value;
    u32: |source| Ok(source.value.downcast()), |value| *value;
    u64: |source| Ok(source.value.downcast()), |value| *value;
    i64: |source| Ok(source.value.downcast()), |value| *value;
    // A malformed message may contain infinity or NaN, which become 0.
    f32: |source| Ok(Some(source.value.downcast::<Self>()).filter(|it| it.is_finite()).unwrap_or(0.0)), |value| *value;
    f64: |source| Ok(Some(source.value.downcast::<Self>()).filter(|it| it.is_finite()).unwrap_or(0.0)), |value| *value;
    String: |source| read_text(source), |text| Reader::Text(text.as_str().into());
    // Without a limit of its own, data is limited by the size of a frame.
    Bytes: |source| source.data(source.limit.unwrap_or(usize::MAX)), |data| Reader::Data(data);
    [u8; 4]: |source| decode_fixed(source.name, Ok(source.value.downcast())), |data| Reader::Data(data);
    [u8; 16]: |source| decode_fixed(source.name, Ok(source.value.downcast())), |data| Reader::Data(data);
    [u8; 32]: |source| decode_fixed(source.name, Ok(source.value.downcast())), |data| Reader::Data(data);
    u128: |source| Mapped::read(source).map(Self::from_be_bytes), |number| Reader::Data(&number.to_be_bytes());
    NodeId: |source| u128::read(source).map(Self), |id| Reader::Data(&id.0.to_be_bytes());
    NodeIndex: |source| u16::read(source).map(Self), |index| index.0;
    ClusterVersion: |source| u16::read(source).map(Self), |version| version.0;
}

map_with! { RequestHeader: request_header::Owned, |wire| Self::decode(Ok(wire)), Self::encode }
map_with! { ReplyHeader: reply_header::Owned, |wire| Ok(Self::decode(Ok(wire))), Self::encode }

fn read_text(source: Source<'_>) -> Result<String, Failure> {
    let text = Ok(source.value.downcast());
    if source.is_request { strict_text(source.name, text) } else { Ok(lenient_text(text)) }
}

/// A message that has only a header and an error.
impl Mapped for () {
    const IS_STRUCT: bool = true;

    fn read(_: Source<'_>) -> Result<Self, Failure> {
        Ok(())
    }

    fn write(&self, _: Target<'_>) {}
}

impl<T: Mapped> Mapped for Vec<T> {
    fn read(source: Source<'_>) -> Result<Self, Failure> {
        let list: dynamic_list::Reader<'_> = source.value.downcast();
        check_limit(source.name, source.limit.unwrap_or(LIST_MAX), list.len() as usize, "entries")?;
        let element = |value: capnp::Result<Reader<'_>>| {
            T::read(Source { value: value.map_err(|error| malformed(source.name, error))?, limit: None, ..source })
        };
        list.iter().map(element).collect()
    }

    fn write(&self, target: Target<'_>) {
        let Target::Field(fields, field) = target else { panic!("{MISMATCH}") };
        let list = fields.initn(field, list_length(self.len())).expect(MISMATCH);
        let mut list: dynamic_list::Builder<'_> = list.downcast();
        for (index, element) in (0..).zip(self) {
            element.write(Target::Element(list.reborrow(), index));
        }
    }
}

/// For JSON: a field that is empty or 0 for "none" or "unknown" becomes `null`.
pub(super) fn null_if_default<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Default + PartialEq + Serialize,
    S: Serializer,
{
    Some(value).filter(|value| **value != T::default()).serialize(serializer)
}

/// For JSON: the hash of a layout as 32 hexadecimal digits.
pub(super) fn hexadecimal<S: Serializer>(hash: &[u8; 16], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{:032x}", u128::from_be_bytes(*hash)))
}
