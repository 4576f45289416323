//! The messages of the `ImageService`.

use prost::Message;

use super::{FilesystemUsage, Int64Value, Strings};

#[derive(Message)]
pub(in super::super) struct ImageSpec {
    #[prost(string, tag = "1")]
    pub(in super::super) image: String,
    #[prost(string, tag = "18")]
    pub(in super::super) user_specified_image: String,
}

/// `PullImageRequest`; without `auth`, also `ImageStatusRequest` and `RemoveImageRequest`.
#[derive(Message)]
pub(in super::super) struct ImageRequest {
    #[prost(message, required, tag = "1")]
    pub(in super::super) image: ImageSpec,
    #[prost(message, optional, tag = "2")]
    pub(in super::super) auth: Option<AuthConfig>,
}

#[derive(Message)]
pub(in super::super) struct AuthConfig {
    #[prost(string, tag = "1")]
    pub(in super::super) username: String,
    #[prost(string, tag = "2")]
    pub(in super::super) password: String,
    #[prost(string, tag = "5")]
    pub(in super::super) identity_token: String,
}

#[derive(Message)]
pub(in super::super) struct ImageStatusRequest {
    #[prost(message, required, tag = "1")]
    pub(in super::super) image: ImageSpec,
    #[prost(bool, tag = "2")]
    pub(in super::super) verbose: bool,
}

#[derive(Message)]
pub(in super::super) struct ImageStatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(in super::super) image: Option<Image>,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(in super::super) info: Strings,
}

#[derive(Message)]
pub(in super::super) struct ListImagesResponse {
    #[prost(message, repeated, tag = "1")]
    pub(in super::super) images: Vec<Image>,
}

#[derive(Message)]
pub(in super::super) struct Image {
    #[prost(string, tag = "1")]
    pub(in super::super) id: String,
    #[prost(string, repeated, tag = "2")]
    pub(in super::super) repo_tags: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub(in super::super) repo_digests: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub(in super::super) size: u64,
    #[prost(message, optional, tag = "5")]
    pub(in super::super) uid: Option<Int64Value>,
    #[prost(string, tag = "6")]
    pub(in super::super) username: String,
    #[prost(bool, tag = "8")]
    pub(in super::super) pinned: bool,
}

#[derive(Message)]
pub(in super::super) struct ImageFsInfoResponse {
    #[prost(message, repeated, tag = "1")]
    pub(in super::super) image_filesystems: Vec<FilesystemUsage>,
}
