//! A queue of bytes whose memory follows its length.

use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;

/// Joins small pieces into chunks and shares large ones. An empty buffer holds no memory.
#[derive(Debug, Default)]
pub struct Buffer {
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    length: usize,
}

impl Buffer {
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The first chunk, which is empty only if the buffer is.
    pub fn front(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail[..], |chunk| chunk)
    }

    /// Removes the first `count` bytes of [`Self::front`].
    pub fn consume(&mut self, count: usize) {
        self.length -= count;
        match self.chunks.front_mut() {
            _ if self.length == 0 => *self = Self::default(),
            Some(chunk) if chunk.len() == count => drop(self.chunks.pop_front()),
            Some(chunk) => chunk.advance(count),
            None => self.tail.advance(count),
        }
    }

    pub fn extend(&mut self, bytes: &[u8]) {
        if self.tail.len() + bytes.len() > CHUNK_BYTES {
            self.finish_chunk();
        }
        if self.tail.is_empty() {
            self.tail.reserve(bytes.len().max(INITIAL_BYTES));
        }
        self.tail.extend_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Like [`Self::extend`], without copying a large value.
    pub fn append(&mut self, value: Bytes) {
        if value.len() < CHUNK_BYTES {
            return self.extend(&value);
        }
        self.finish_chunk();
        self.length += value.len();
        self.chunks.push_back(value);
    }

    fn finish_chunk(&mut self) {
        if !self.tail.is_empty() {
            self.chunks
                .push_back(std::mem::take(&mut self.tail).freeze());
        }
    }
}

const INITIAL_BYTES: usize = 512;
const CHUNK_BYTES: usize = 32 << 10;
