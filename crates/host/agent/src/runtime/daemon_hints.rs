//! Advice for common servers that go into the background or stop slowly.
//!
//! The times were measured on Debian 12 with one idle client (`docs/guides/processes.md`). Programs are identified by their
//! executable, not by the name of the image.

use holdfast_types::StopSignal;

/// How to run programs in the foreground, by the name of their process.
#[rustfmt::skip]
const FOREGROUND: [(&str, &str); 20] = [
    ("nginx", "nginx -g 'daemon off;'"),
    ("apache2", "apache2ctl -D FOREGROUND"),
    ("httpd", "httpd -D FOREGROUND"),
    ("redis-server", "redis-server --daemonize no"),
    ("postgres", "postgres instead of pg_ctl or pg_ctlcluster"),
    ("mariadbd", "mariadbd instead of a service command"),
    ("mysqld", "mysqld without --daemonize"),
    ("master", "postfix start-fg"),
    ("sshd", "sshd -D"),
    ("php-fpm", "php-fpm -F"),
    ("haproxy", "haproxy -W -db"),
    ("lighttpd", "lighttpd -D"),
    ("dovecot", "dovecot -F"),
    ("exim4", "exim4 -bdf"),
    ("named", "named -f"),
    ("squid", "squid --foreground"),
    ("varnishd", "varnishd -F"),
    ("cron", "cron -f"),
    ("rsyslogd", "rsyslogd -n"),
    ("vsftpd", "background=NO in vsftpd.conf"),
];

/// Programs that SIGTERM does not stop within the usual grace period, and the signal that does. Used if neither the manifest
/// nor the image has a signal.
const STOPPED_BY: [(&str, &str); 5] = [
    // Waits for its clients. SIGINT: 0.1 s.
    ("postgres", "SIGINT"),
    ("pgpool", "SIGINT"),
    // 31 s. SIGINT: 1.3 s.
    ("squid", "SIGINT"),
    // Reloads. SIGINT: 1 s.
    ("uwsgi", "SIGINT"),
    ("uwsgi-core", "SIGINT"),
];

/// Advice for programs that stop slowly. It is up to the user, because it can interrupt requests.
const SLOW: [(&str, &str); 3] = [
    (
        "gunicorn",
        "gunicorn waits 30 s for idle clients: add --graceful-timeout 5, or set stop_signal = \"SIGINT\"",
    ),
    ("nginx", "nginx waits for open connections: add worker_shutdown_timeout 5s to nginx.conf"),
    ("radicale", "radicale waits 30 s for silent connections: add --server-timeout 5"),
];

/// How to keep one of these programs in the foreground, by the names of its processes.
pub(crate) fn foreground<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<&'static str> {
    for name in names {
        for (program, advice) in FOREGROUND {
            // The process of PHP has its version in its name.
            if name == program || (program == "php-fpm" && name.starts_with(program)) {
                return Some(advice);
            }
        }
    }
    None
}

/// The signal that stops a program cleanly, if it is not SIGTERM.
pub(crate) fn stop_signal(program: &str) -> Option<StopSignal> {
    let (_, signal) = STOPPED_BY.iter().find(|(name, _)| *name == program)?;
    Some(signal.parse().expect("a test parses all of them"))
}

/// Advice for a program that did not stop within the grace period.
pub(crate) fn slow_stop(names: &[String]) -> Option<&'static str> {
    SLOW.iter().find(|(program, _)| names.iter().any(|name| name == program)).map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_servers_get_foreground_and_stop_hints() {
        assert_eq!(foreground(["sh", "nginx"]), Some("nginx -g 'daemon off;'"));
        assert_eq!(foreground(["php-fpm8.2"]), Some("php-fpm -F"));
        assert_eq!(foreground(["mine"]), None);
        for (program, signal) in STOPPED_BY {
            assert_eq!(stop_signal(program).map(|found| found.to_string()).as_deref(), Some(signal));
        }
        assert_eq!(stop_signal("nginx"), None);
        assert!(slow_stop(&["python3.11".into(), "gunicorn".into()]).is_some());
    }
}
