//! Tests of `system`, kept apart because other test programs include that file.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
};

use super::system::create_private;

#[test]
fn a_link_or_a_shared_directory_is_not_private() {
    let parent = tempfile::tempdir().unwrap();
    let directory = create_private(parent.path().join("directory")).unwrap();
    assert!(create_private(directory.clone()).is_ok());
    symlink(&directory, parent.path().join("link")).unwrap();
    assert!(create_private(parent.path().join("link")).is_err());
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o770)).unwrap();
    assert!(create_private(directory).is_err());
}
