//! Certificates from an ACME server (RFC 8555).
