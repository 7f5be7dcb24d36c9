//! Handles connection URLs on the command line. Flags override a URL's settings, which in turn override environment
//! variables and defaults.
//!
//! A URL's bucket only replaces the default value `default`, so a command that covers all buckets without `--bucket`,
//! such as a dump, still does. Only `kv` commands use a URL's failover endpoints, because the others must not act on
//! another region unexpectedly.

use std::ffi::OsStr;

use clap::{
    Arg, ArgMatches, Command, CommandFactory, FromArgMatches,
    builder::TypedValueParser,
    error::{Error, ErrorKind},
};
use dynamo::ident::BUCKET_DEFAULT;

use super::{
    Cli,
    client::{Url, variable},
};

const URL_VARIABLE: &str = "QUORATE_URL";

/// The id of the argument that takes URLs.
const ENDPOINTS: &str = "endpoints";

/// Parses `--endpoints`. Unlike the errors of clap's own parsers, its errors do not quote the value, which may contain a
/// token.
#[derive(Clone, Copy, Debug)]
pub struct UrlParser;

impl TypedValueParser for UrlParser {
    type Value = Url;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Url, Error> {
        Url::parse(&value.to_string_lossy()).map_err(|error| {
            let variable = arg.and_then(Arg::get_env).unwrap_or_default().display();
            let message = format!("invalid --endpoints or {variable}: {}\n", error.message());
            Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

/// Parses the arguments of this process, or exits with a usage error. If they have a URL with settings, they are parsed
/// again with the defaults that follow from it.
pub fn parse_arguments() -> Cli {
    let command = || match variable(URL_VARIABLE) {
        Some(_) => map_args(Cli::command(), &|arg| if arg.get_id() == ENDPOINTS { arg.env(URL_VARIABLE) } else { arg }),
        None => Cli::command(),
    };
    let mut matches = command().get_matches();
    let url = url_in(&matches);
    if url != with_endpoints(Url::default(), url.endpoints.clone()) {
        let may_fail_over = matches.subcommand_name() == Some("kv");
        let change = |arg: Arg| match arg.get_id() == ENDPOINTS && !may_fail_over && !url.failover.is_empty() {
            true => arg.value_parser(UrlParser.map(without_failover)),
            false => yielding_to(&url, arg),
        };
        matches = map_args(command(), &change).get_matches();
    }
    Cli::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut Cli::command()).exit())
}

/// Merges URLs: the result has all their endpoints, and the last value of each setting.
pub fn joined<'u>(urls: impl IntoIterator<Item = &'u Url>) -> Url {
    urls.into_iter().fold(Url::default(), |earlier, url| {
        let endpoints = [&earlier.endpoints[..], &url.endpoints].concat();
        with_endpoints(url.clone().or(earlier), endpoints)
    })
}

/// Replaces a URL's endpoints, and keeps its settings.
pub fn with_endpoints(mut url: Url, endpoints: Vec<String>) -> Url {
    url.endpoints = endpoints;
    url
}

fn without_failover(mut url: Url) -> Url {
    url.failover.clear();
    url
}

fn url_in(matches: &ArgMatches) -> Url {
    match matches.subcommand() {
        Some((_, below)) => url_in(below),
        None => joined(matches.try_get_many::<Url>(ENDPOINTS).ok().flatten().into_iter().flatten()),
    }
}

fn yielding_to(url: &Url, arg: Arg) -> Arg {
    let is_in_url = match (arg.get_id().as_str(), &url.bucket, url.timeout) {
        // Clap takes only static text.
        ("bucket", Some(bucket), _) if arg.get_default_values() == [BUCKET_DEFAULT] => {
            return arg.default_value(&*bucket.clone().leak());
        }
        ("timeout", _, Some(timeout)) => return arg.default_value(&*timeout.as_secs_f64().to_string().leak()),
        ("tls_ca", ..) => url.tls_ca.is_some(),
        ("tls_certificate" | "tls_key", ..) => url.tls_certificate.is_some(),
        ("tls_server_name", ..) => url.tls_server_name.is_some(),
        ("token_file", ..) => url.has_token(),
        _ => false,
    };
    if is_in_url { arg.env(None) } else { arg }
}

fn map_args(command: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|below| map_args(below, change))
}
