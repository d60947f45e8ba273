//! Maps the columns of a table to the parts of a record.

use super::json::{self, decode};
use super::{Columns, RecordError, UncheckedRecord, UtcTime, key_in_database, unknown_names_error};

/// The mapping from a table's columns to a record's key, value and expiry.
#[derive(Clone, Debug)]
pub(super) struct ColumnMapping {
    /// Number of cells per row.
    pub(super) width: usize,
    key: Source,
    value: Source,
    expires_at: Option<usize>,
    database: Option<usize>,
    /// Columns without a name, whose cells must be empty.
    unnamed: Vec<usize>,
}

#[derive(Clone, Debug)]
enum Source {
    Cell(usize),
    Base64(usize),
    /// A JSON object built from these named columns.
    Object(Vec<(String, usize)>),
}

impl ColumnMapping {
    /// Returns the default mapping: the first cell is the key and the second is the value.
    pub(super) fn plain() -> ColumnMapping {
        ColumnMapping {
            width: 2,
            key: Source::Cell(0),
            value: Source::Cell(1),
            expires_at: None,
            database: None,
            unnamed: Vec::new(),
        }
    }

    /// Builds the mapping from the column names.
    pub(super) fn new(names: &[String], columns: &Columns) -> Result<ColumnMapping, String> {
        if names.iter().skip(1).any(|name| name.starts_with(' ')) {
            return Err(
                "a space after each separator, which would become part of the values; save the file \
                 without it"
                    .to_owned(),
            );
        }
        let names: Vec<&str> = names.iter().map(|name| name.trim()).collect();
        let expires_at = if columns.selects("expires_at") {
            None
        } else {
            find(&names, "expires_at")?
        };
        let named = (0..names.len()).filter(|at| !names[*at].is_empty() && Some(*at) != expires_at);
        let named: Vec<usize> = named.collect();
        let standard = |name: &str, place: usize| -> Result<Source, String> {
            match (
                find(&names, name)?,
                find(&names, &format!("{name}_base64"))?,
            ) {
                (Some(at), _) => Ok(Source::Cell(at)),
                (None, Some(at)) => Ok(Source::Base64(at)),
                // With exactly two columns, position identifies the key and the value.
                (None, None) if named.len() == 2 && columns.key.is_none() => {
                    Ok(Source::Cell(named[place]))
                }
                (None, None) => Err(format!(
                    "no column {name}; name one of {} with --{name}",
                    names.join(", ")
                )),
            }
        };
        let asked = |name: &String| {
            find(&names, name)?
                .ok_or_else(|| format!("no column {name}; the columns are {}", names.join(", ")))
        };
        let key = match &columns.key {
            Some(name) => Source::Cell(asked(name)?),
            None => standard("key", 0)?,
        };
        let value = match &columns.values[..] {
            [] => standard("value", 1)?,
            [name] => Source::Cell(asked(name)?),
            names => {
                let column = |name: &String| Ok((name.clone(), asked(name)?));
                Source::Object(names.iter().map(column).collect::<Result<_, String>>()?)
            }
        };
        let database = if columns.reads_database() {
            find(&names, "redis_db")?.filter(|at| !key.is(*at) && !value.is(*at))
        } else {
            None
        };
        let taken = |at: &usize| key.is(*at) || value.is(*at) || database == Some(*at);
        let unknown: Vec<&str> = named
            .iter()
            .filter(|at| !taken(at))
            .map(|at| names[*at])
            .collect();
        if columns.values.is_empty() && !columns.ignore_others && !unknown.is_empty() {
            return Err(unknown_names_error("columns", &unknown));
        }
        let unnamed = (0..names.len()).filter(|at| names[*at].is_empty());
        Ok(ColumnMapping {
            width: names.len(),
            unnamed: unnamed.collect(),
            key,
            value,
            expires_at,
            database,
        })
    }

    /// Builds a record from a row's cells.
    pub(super) fn build_record(
        &self,
        cells: &mut [Vec<u8>],
    ) -> Result<UncheckedRecord, RecordError> {
        if let Some(at) = self.unnamed.iter().find(|at| !cells[**at].is_empty()) {
            return Err(RecordError::in_column(
                *at,
                "a value in a column without a name".to_owned(),
            ));
        }
        let expires_at = match self.expires_at {
            Some(at) if !cells[at].is_empty() => {
                let moment = UtcTime::parse(&String::from_utf8_lossy(&cells[at]));
                Some(moment.map_err(|what| RecordError::in_column(at, what))?)
            }
            _ => None,
        };
        // Copy the value first, because the key may come from the same cell.
        let value = self.value.take(cells, false)?;
        let mut key = self.key.take(cells, true)?;
        if let Some(at) = self.database.filter(|at| !cells[*at].is_empty()) {
            key = key_in_database(key, &String::from_utf8_lossy(&cells[at]))
                .map_err(|what| RecordError::in_column(at, what))?;
        }
        Ok(UncheckedRecord {
            key,
            value,
            is_chunk: false,
            expires_at,
        })
    }
}

impl Source {
    fn is(&self, column: usize) -> bool {
        match self {
            Source::Cell(at) | Source::Base64(at) => *at == column,
            Source::Object(columns) => columns.iter().any(|(_, at)| *at == column),
        }
    }

    fn take(&self, cells: &mut [Vec<u8>], is_last: bool) -> Result<Vec<u8>, RecordError> {
        match self {
            Source::Cell(at) if is_last => Ok(std::mem::take(&mut cells[*at])),
            Source::Cell(at) => Ok(cells[*at].clone()),
            Source::Base64(at) => {
                let text = String::from_utf8_lossy(&cells[*at]);
                decode("the cell", &text).map_err(|wrong| RecordError::in_column(*at, wrong.what))
            }
            Source::Object(columns) => {
                let mut fields = Vec::with_capacity(columns.len());
                for (name, at) in columns {
                    let text = str::from_utf8(&cells[*at]).map_err(|_| {
                        RecordError::in_column(*at, "not text, which JSON requires".to_owned())
                    })?;
                    fields.push((name.as_str(), text));
                }
                Ok(json::serialize_object(&fields))
            }
        }
    }
}

/// Finds a column by name, falling back to a case-insensitive match.
fn find(names: &[&str], wanted: &str) -> Result<Option<usize>, String> {
    let places = |is: &dyn Fn(&str) -> bool| -> Vec<usize> {
        (0..names.len()).filter(|at| is(names[*at])).collect()
    };
    let mut found = places(&|name| name == wanted);
    if found.is_empty() {
        found = places(&|name| name.eq_ignore_ascii_case(wanted));
    }
    match found[..] {
        [] => Ok(None),
        [at] => Ok(Some(at)),
        _ => Err(format!(
            "{} columns are named {wanted}; give each its own name",
            found.len()
        )),
    }
}
