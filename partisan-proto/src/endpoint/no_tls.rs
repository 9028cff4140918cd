//! Replaces `tls.rs` in builds without the `tls` feature. Its types are uninhabited.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::BytesMut;

use super::StartError;
use super::queue::SendQueue;
use crate::config::{Config, StretchedKey};
use crate::interface::TlsBinding;
use crate::types::TlsError;
use crate::wire::Hello;

#[derive(Debug)]
pub(super) enum Encryptor {}

impl Encryptor {
    pub(super) const fn new() -> Result<Option<Self>, StartError> {
        Ok(None)
    }

    pub(super) fn keys(&self, _: &Config) -> Vec<StretchedKey> {
        match *self {}
    }

    pub(super) fn begin(
        &self,
        _: &Hello,
        _: &Hello,
        _: &mut SendQueue,
    ) -> Result<Box<Session>, TlsError> {
        match *self {}
    }
}

#[derive(Debug)]
pub(super) enum Session {}

impl Session {
    pub(super) fn decrypt(
        &mut self,
        _: &[u8],
        _: &mut BytesMut,
    ) -> Result<Option<TlsBinding>, TlsError> {
        match *self {}
    }

    pub(super) fn has_output(&self) -> bool {
        match *self {}
    }

    pub(super) fn front(&mut self, _: &mut SendQueue) -> &[u8] {
        match *self {}
    }

    pub(super) fn consume(&mut self, _: usize) {
        match *self {}
    }
}
