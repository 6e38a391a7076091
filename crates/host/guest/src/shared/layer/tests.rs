//! Tests of layers on a real file system.
