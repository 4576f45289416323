//! The lines of a response that goes on, such as a watch or a log search.

use bytes::BytesMut;
use http_body_util::BodyExt as _;

use crate::error::root_cause;
use crate::{Body, Error};

/// More than the largest object, which is a line of a watch.
const LINE_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub struct Lines {
    /// `None` once it has ended.
    body: Option<Body>,
    server: String,
    buffer: BytesMut,
    /// How much of the buffer is known to have no line break.
    searched: usize,
}

impl Lines {
    pub(crate) fn new(body: Body, server: String) -> Self {
        Self { body: Some(body), server, buffer: BytesMut::new(), searched: 0 }
    }

    /// The next line without its line break, or `None` at the end. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Result<Option<String>, Error> {
        loop {
            if let Some(line) = self.buffered() {
                return Ok(Some(line));
            }
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err(Error::Other("the server sent a line of more than 32 MiB".to_owned()));
            }
            let Some(body) = &mut self.body else { return Ok(None) };
            match body.frame().await {
                Some(Ok(frame)) => {
                    self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default())
                }
                Some(Err(error)) => {
                    let (server, cause) = (self.server.clone(), root_cause(&error));
                    return Err(Error::Unreachable { server, cause });
                }
                None if self.buffer.is_empty() => self.body = None,
                None => {
                    self.body = None;
                    self.buffer.extend_from_slice(b"\n");
                }
            }
        }
    }

    /// The next line, if it has arrived.
    pub fn buffered(&mut self) -> Option<String> {
        let Some(end) = memchr::memchr(b'\n', &self.buffer[self.searched..]) else {
            self.searched = self.buffer.len();
            return None;
        };
        let line = self.buffer.split_to(std::mem::take(&mut self.searched) + end + 1);
        Some(String::from_utf8_lossy(&line[..line.len() - 1]).into_owned())
    }
}
