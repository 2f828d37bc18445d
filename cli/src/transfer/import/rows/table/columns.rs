//! The columns that a header row names, and which of them hold the key and the value.

use super::records::Record;
use crate::output;
use crate::transfer::import::rows::expiry::{ExpiryFields, Selection};
use crate::transfer::import::rows::{Fields, NAME_THE_KEY, find_name, list_names};
use crate::transfer::record::FIELDS;
use std::collections::HashSet;

pub(super) struct Columns {
    /// Empty for an unnamed column.
    pub(super) names: Vec<String>,
    pub(super) roles: Roles,
    /// The fields that a row must have: all but the unnamed columns at the end.
    pub(super) required: usize,
    unnamed: Vec<usize>,
    /// Whether rows end in a delimiter that the header lacks.
    pub(super) has_longer_rows: bool,
}

pub(super) enum Roles {
    /// The columns of [`FIELDS`], some of which may be missing.
    Exported([Option<usize>; FIELDS.len()]),
    Named {
        key: Vec<usize>,
        /// `None`: the value is the whole row as JSON.
        value: Option<usize>,
    },
}

impl Columns {
    pub(super) fn find(header: &Record, fields: &Fields, trim: bool) -> Result<Self, String> {
        let names = names(header, trim)?;
        let roles = match fields {
            Fields::Exported => exported(&names)?,
            Fields::Named { key, value } => named(&names, key, value.as_deref())?,
        };
        let last = names.iter().rposition(|name| !name.is_empty());
        Ok(Self {
            required: last.map_or(0, |last| last + 1),
            unnamed: (0..names.len())
                .filter(|at| names[*at].is_empty())
                .collect(),
            names,
            roles,
            has_longer_rows: false,
        })
    }

    /// Finds the columns that concern a row's expiry.
    pub(super) fn expiry(&self, fields: &ExpiryFields) -> Result<Selection, String> {
        for name in fields.names() {
            column(&self.names, name)?;
        }
        let used = match &self.roles {
            Roles::Exported([.., expires_at_ms]) => expires_at_ms.as_slice().to_vec(),
            Roles::Named { key, value } => [key, value.as_slice()].concat(),
        };
        fields.select(self.names.iter().map(String::as_str), &used)
    }

    /// Fails if storing the row would lose or misplace one of its fields.
    pub(super) fn check(&self, row: &Record) -> Result<(), String> {
        let is_too_long = row.len() > self.names.len() && !(self.has_longer_rows && self.pads(row));
        if row.len() < self.required || is_too_long {
            let expected = self.required;
            let found = row.len();
            return Err(format!("expected {expected} fields, found {found}"));
        }
        // In JSON, one unnamed column can be the field "".
        let allowed = match self.roles {
            Roles::Exported(_) => 0,
            Roles::Named { value: None, .. } => 1,
            Roles::Named { .. } => return Ok(()),
        };
        let mut filled = self.unnamed.iter().filter(|at| row.is_filled(**at));
        match filled.nth(allowed) {
            Some(at) => Err(format!("column {} has a value but no name", at + 1)),
            None => Ok(()),
        }
    }

    /// Whether the row is longer than the header, but only by empty fields.
    pub(super) fn pads(&self, row: &Record) -> bool {
        let mut extra = self.names.len()..row.len();
        !extra.is_empty() && extra.all(|at| !row.is_filled(at))
    }
}

fn names(header: &Record, trim: bool) -> Result<Vec<String>, String> {
    let names: Result<Vec<&str>, _> = header.fields().map(std::str::from_utf8).collect();
    let names = names.map_err(|_| "the header row is not UTF-8; save the file as UTF-8")?;
    let trimmed = || names.iter().map(|name| name.trim());
    // Names that differ only in their padding need it.
    let distinct = names.iter().collect::<HashSet<_>>().len();
    if trim && trimmed().collect::<HashSet<_>>().len() == distinct {
        return Ok(trimmed().map(str::to_owned).collect());
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

fn named(names: &[String], key: &[String], value: Option<&str>) -> Result<Roles, String> {
    let all = || names.iter().map(String::as_str);
    let key = key.iter().map(|name| column(names, name));
    let key = key.collect::<Result<_, _>>()?;
    let value = value.map(|name| column(names, name)).transpose()?;
    // In JSON, one of two fields with the same name would be lost.
    let mut seen = HashSet::new();
    match all().find(|name| !name.is_empty() && !seen.insert(*name)) {
        Some(name) if value.is_none() => Err(duplicate(name)),
        _ => Ok(Roles::Named { key, value }),
    }
}

fn column(names: &[String], name: &str) -> Result<usize, String> {
    let all = || names.iter().map(String::as_str);
    let found = find_name(all(), name).map_err(|why| format!("two columns are {why}"))?;
    found.ok_or_else(|| {
        let names = list_names(all());
        format!("no column is named {name}; the columns are: {names}")
    })
}

fn exported(names: &[String]) -> Result<Roles, String> {
    let mut indexes = [None; FIELDS.len()];
    for (at, name) in names.iter().enumerate() {
        let is_named = |field: &&str| field.eq_ignore_ascii_case(name.trim());
        let field = FIELDS.iter().position(is_named);
        match field.map(|field| indexes[field].replace(at)) {
            Some(None) => {}
            Some(Some(_)) => return Err(duplicate(name)),
            None if name.is_empty() => {}
            None => {
                return Err(format!(
                    "column {} is not part of the export format; for other files, {NAME_THE_KEY}",
                    output::brief(name.as_bytes())
                ));
            }
        }
    }
    let [key, value, key_base64, value_base64, _] = indexes;
    if key.or(key_base64).is_none() || value.or(value_base64).is_none() {
        return Err(format!(
            "a key or value column of the export format ({}) is missing; for other files, \
             {NAME_THE_KEY}",
            FIELDS.join(", ")
        ));
    }
    Ok(Roles::Exported(indexes))
}

fn duplicate(name: &str) -> String {
    format!("two columns are named {}", output::brief(name.as_bytes()))
}
