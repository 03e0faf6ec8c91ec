//! Compares the OpenAPI document with that of the previous release: nothing was removed, and no input became required.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use zwerm_admin::generate_openapi;

use crate::schema::{elements, members, resolve, types};

fn previous_document() -> Value {
    serde_json::from_str(include_str!("../../../../tests/compat/released/openapi-0.6.0.json")).unwrap()
}

/// What a document states, in a form that does not depend on the names or the composition of its schemas.
#[derive(Default)]
struct Facts {
    /// Every response, field and parameter with each of its types and values.
    existing: BTreeSet<String>,
    /// The fields and parameters that must be present.
    required: BTreeSet<String>,
    /// The objects that allow no other fields.
    closed: BTreeSet<String>,
}

impl Facts {
    fn of(document: &Value) -> Self {
        let mut facts = Self::default();
        for (path, methods) in members(&document["paths"]) {
            for (method, operation) in members(methods) {
                let request = format!("{method} {path} request");
                facts.existing.insert(request.clone());
                for parameter in elements(&operation["parameters"]) {
                    facts.add_input(
                        document,
                        parameter,
                        &parameter["schema"],
                        format!("{request} {}", parameter["name"]),
                    );
                }
                for (kind, content) in members(&operation["requestBody"]["content"]) {
                    facts.add_input(
                        document,
                        &operation["requestBody"],
                        &content["schema"],
                        format!("{request} {kind}"),
                    );
                }
                for (status, response) in members(&operation["responses"]) {
                    for (kind, content) in members(&response["content"]) {
                        facts.add(
                            document,
                            &content["schema"],
                            &format!("{method} {path} response {status} {kind}"),
                            true,
                        );
                    }
                }
            }
        }
        facts
    }

    fn add_input(&mut self, document: &Value, input: &Value, schema: &Value, at: String) {
        self.add(document, schema, &at, true);
        if input["required"] == true {
            self.required.insert(at);
        }
    }

    /// `is_certain` is false for one of several alternatives, whose fields are only required if it is chosen.
    fn add(&mut self, document: &Value, schema: &Value, at: &str, is_certain: bool) {
        let schema = resolve(document, schema);
        self.existing.insert(at.to_owned());
        self.existing.extend(types(schema).iter().map(|name| format!("{at}: {name}")));
        self.existing.extend(
            elements(&schema["enum"])
                .filter(|value| value.is_string())
                .map(|value| format!("{at} = {value}")),
        );
        // The manual does not use the deprecated fields, so a release may remove them.
        let is_current = |name: &str| schema["properties"][name]["deprecated"] != true;
        if is_certain {
            let required = elements(&schema["required"]).filter_map(Value::as_str);
            self.required.extend(required.filter(|name| is_current(name)).map(|name| format!("{at}.{name}")));
        }
        if schema["additionalProperties"] == false {
            self.closed.insert(at.to_owned());
        }
        let alternatives = elements(&schema["oneOf"]).filter(|one| one["type"] != "null").count();
        elements(&schema["oneOf"])
            .for_each(|one| self.add(document, one, at, is_certain && alternatives == 1));
        elements(&schema["allOf"]).for_each(|part| self.add(document, part, at, is_certain));
        members(&schema["properties"])
            .filter(|(name, _)| is_current(name))
            .for_each(|(name, inner)| self.add(document, inner, &format!("{at}.{name}"), true));
        if let Some(items) = schema.get("items") {
            self.add(document, items, &format!("{at}[]"), true);
        }
    }
}

fn incompatibilities(old: &Value, new: &Value) -> Vec<String> {
    let old = Facts::of(old);
    let new = Facts::of(new);
    let is_input = |at: &&String| at.contains(" request");
    // A required field of an input that is itself new does not affect old programs.
    let has_old_parent = |at: &&String| {
        let parent = at.rsplit_once(['.', ' ']).map_or("", |(parent, _)| parent);
        old.existing.contains(parent)
    };
    // A program also keeps working if a field is never `null` any more, or if an operation has lost a way to fail.
    let is_obsolete = |at: &&String| {
        let conflict = at.split_once(" response 409 ").map(|(operation, _)| operation);
        (!is_input(at) && at.ends_with(": null"))
            || conflict.is_some_and(|operation| {
                !new.existing.contains(&format!("{operation} response 409 application/json"))
            })
    };
    let removed = old.existing.difference(&new.existing).filter(|at| !is_obsolete(at));
    let required = new.required.difference(&old.required).filter(is_input).filter(has_old_parent);
    let optional = old.required.difference(&new.required).filter(|at| !is_input(at) && !is_obsolete(at));
    let closed = new.closed.iter().filter(|at| !is_input(at));
    removed
        .map(|at| format!("removed: {at}"))
        .chain(required.map(|at| format!("now required: {at}")))
        .chain(optional.map(|at| format!("now optional: {at}")))
        .chain(closed.map(|at| format!("cannot gain fields: {at}")))
        .collect()
}

#[test]
fn nothing_was_removed_and_no_input_became_required() {
    let found = incompatibilities(&previous_document(), &generate_openapi().unwrap());
    assert!(found.is_empty(), "incompatible with the previous release:\n{}", found.join("\n"));
}

#[test]
fn the_comparison_detects_incompatible_changes() {
    let mut changed = generate_openapi().unwrap();
    changed["paths"].as_object_mut().unwrap().remove("/metrics");
    let schemas = &mut changed["components"]["schemas"];
    schemas["Leaving"] = json!({ "type": "object", "additionalProperties": false });
    schemas["DrainRequest"]["required"] = json!(["force"]);
    let found = incompatibilities(&previous_document(), &changed);
    for expected in [
        "removed: get /metrics request",
        "removed: post /api/v1/node/leave response 200 application/json.node",
        "cannot gain fields: post /api/v1/node/leave response 200 application/json",
        "now required: post /api/v1/node/drain request application/json.force",
    ] {
        assert!(found.iter().any(|line| line == expected), "{expected} is not in {found:#?}");
    }
}
