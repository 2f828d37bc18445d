//! Converts the arguments and the result of a call that crosses by name.

use crate::convert::{Binary, Credential, Key, Milliseconds, SaturatingInt, UnixMs, Value};
use crate::errors::py_error;
use crate::interpreter::call_method;
use crate::values::IntoPython;
use annulet::facade::{Field, Fields, Reply};
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// Arguments by name.
pub(crate) type Named<'py> = Bound<'py, PyDict>;

/// Converts the required `arguments`, and the `options` that are not `None`.
pub(crate) fn filled<'py, T: Fields>(
    arguments: Option<&Named<'py>>,
    options: Option<&Named<'py>>,
) -> PyResult<T> {
    let mut filled = T::default();
    for (named, is_required) in [(arguments, true), (options, false)] {
        for (name, given) in named.into_iter().flatten() {
            let name: &str = name.extract()?;
            let field = filled.field(name);
            let field = field.map_err(|error| py_error(given.py(), &error))?;
            if is_required || !given.is_none() || matches!(field, Field::Flag(_)) {
                set(field, &given).inspect_err(|error| {
                    // Python 3.10 has no notes.
                    let note = format!("while processing '{name}'");
                    _ = call_method(error.value(given.py()), "add_note", (note,));
                })?;
            }
        }
    }
    Ok(filled)
}

fn set(field: Field<'_>, given: &Bound<'_, PyAny>) -> PyResult<()> {
    match field {
        Field::Key(field) => *field = Some(given.extract::<Key>()?.0),
        Field::Value(field) => *field = Some(given.extract::<Value>()?.0),
        Field::Binary(field) => *field = Some(given.extract::<Binary>()?.0),
        Field::Text(field) => *field = Some(given.extract()?),
        Field::Texts(field) => *field = Some(given.extract()?),
        Field::Pairs(field) => *field = Some(given.extract()?),
        Field::Path(field) => *field = Some(given.extract()?),
        Field::Credential(field) => *field = Some(given.extract::<Credential>()?.0),
        Field::Duration(field) => *field = Some(given.extract::<Milliseconds>()?.0),
        Field::Time(field) => *field = Some(given.extract::<UnixMs>()?.0),
        Field::Size(field) => *field = Some(given.extract()?),
        Field::Integer(field) => *field = Some(given.extract::<SaturatingInt>()?.0),
        Field::Amount(field) => *field = Some(given.extract()?),
        Field::Flag(field) => *field = given.extract()?,
        Field::OptionalFlag(field) => *field = Some(given.extract()?),
    }
    Ok(())
}

impl IntoPython for Reply {
    fn into_python<'py>(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self {
            Self::Nothing => ().into_python(py),
            Self::Flag(flag) => flag.into_python(py),
            Self::Deleted(count) => count.into_python(py),
            Self::Integer(value) => value.into_python(py),
            Self::Count(count) => count.into_python(py),
            Self::Written(written) => written.into_python(py),
            Self::Touched(written) => written.into_python(py),
            Self::Resolved(resolved) => resolved.into_python(py),
            Self::Merging(merging) => merging.into_python(py),
            Self::Update(update) => update.into_python(py),
            Self::Lock(lock) => lock.into_python(py),
            Self::Policy(policy) => policy.into_python(py),
            Self::Policies(policies) => policies.into_python(py),
            Self::MoveStatus(status) => status.into_python(py),
        }
    }
}
