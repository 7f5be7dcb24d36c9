//! Golden bytes of secondary indexes, written out field by field. Stores and page tokens have them, so later releases
//! must derive the same.

use dynamo::{
    codec::Codec,
    index::{Catalog, Definition},
    operation::Address,
    settings::Settings,
};

use crate::frozen::{bytes, hex};

const DEFINITION: &str = "00000001 62  00000001 6e  00000002 00000001 78 00000003 792e7a  00";

fn definition() -> Definition {
    Definition { bucket: "b".into(), name: "n".into(), fields: vec!["x".into(), "y.z".into()], is_grouped: false }
}

#[test]
fn a_definition_is_stored_and_hashed_unchanged() {
    assert_eq!(hex(&definition().encode()), hex(&bytes(DEFINITION)));
    assert_eq!(definition().hash().to_le_bytes(), blake3::hash(&bytes(DEFINITION)).as_bytes()[..8]);

    let mut settings = Settings::default();
    settings.set_versioned("index.b/n", bytes(DEFINITION), 1);
    assert!(Catalog::of(&settings).contains(&definition()));
}

#[test]
fn fields_are_encoded_unchanged() {
    for (value, fields) in [
        (r#"{"x": null}"#, "03 00  02 00"),
        (r#"{"x": false, "y": {"z": true}}"#, "04 00  05 00"),
        (r#"{"x": -20, "y": {"z": 0}}"#, "06 bffffffe 37 ff 00  07 00"),
        (r#"{"x": 1.50, "y": [{"z": "aé"}]}"#, "08 c0808081 3135 00  09 62c4aa 00"),
    ] {
        let entry = bytes(&format!("{fields} 02 6b"));
        assert_eq!(definition().yields(value.as_bytes(), &entry), Ok(true), "{value}");
    }
}

#[test]
fn entries_name_their_keys_unchanged() {
    let (key, item) = (Address::named("b", None, "k".into()), Address::named("b", Some(b"g"), "k".into()));
    let grouped = Definition { is_grouped: true, ..definition() };
    assert_eq!(definition().address(&bytes("03 00  02 00  02 6b")), Some(key.clone()));
    assert_eq!(definition().address(&bytes("03 00  02 00  03 67 00 6b")), Some(item.clone()));
    assert_eq!(grouped.address(&bytes("67 00  03 00  02 00  03 6b")), Some(item));
    // The entry of a value that can't be indexed.
    assert_eq!(definition().address(&bytes("01 00  02 6b")), Some(key));
}
