//! Executes the scenario step that builds and commits a transaction.

use quorate::{Client, Context, Transaction};
use serde_json::{Value, json};

use super::{
    Scenario,
    calls::{Called, milliseconds},
    pattern::bytes,
};

const ACTION_FIELDS: [&str; 10] =
    ["call", "key", "value", "by", "minimum", "maximum", "context", "if_absent", "absent", "ttl_ms"];

impl Scenario<'_> {
    pub(super) async fn transaction(&self, step: &Value, client: &Client) -> Called {
        self.check_call(step, &["actions", "idempotency_key"])?;
        let key = step["idempotency_key"].as_str().map(str::to_owned);
        let mut transaction = key.into_iter().fold(client.transaction(), Transaction::idempotency_key);
        for action in step["actions"].as_array().ok_or("actions is a list")? {
            transaction = self.add_action(transaction, action, client)?;
        }
        if step["level"] == "each_quorum" {
            transaction = transaction.each_quorum();
        }
        let transaction = milliseconds(step, "timeout_ms").into_iter().fold(transaction, Transaction::timeout);
        Ok(transaction.commit().await.map(|()| json!({ "is": "done" })))
    }

    fn add_action(&self, transaction: Transaction, action: &Value, client: &Client) -> Result<Transaction, String> {
        self.check_fields(action, &ACTION_FIELDS)?;
        let bucket = client.bucket(action["bucket"].as_str().unwrap_or(&self.bucket));
        let group = action.get("group").map(bytes).transpose()?;
        let bucket = group.into_iter().fold(bucket, |bucket, group| bucket.group(group).into());
        let key = bytes(&action["key"])?;
        let mut contexts = Vec::from_iter(action["context"].as_str().map(|name| self.context(name)).transpose()?);
        if action["if_absent"] == true || action["absent"] == true {
            contexts.push(Context::ABSENT);
        }
        let transaction = match action["call"].as_str().unwrap_or_default() {
            "put" => transaction.put(&bucket, key, bytes(&action["value"])?),
            "delete" => transaction.delete(&bucket, key),
            "increment" => transaction.increment(&bucket, key, action["by"].as_i64().ok_or("by is a number")?),
            "check" => transaction.check(&bucket, key, &contexts.pop().ok_or("a check has a condition")?),
            unknown => return Err(format!("a transaction has no method {unknown}")),
        };
        let transaction = contexts.iter().fold(transaction, Transaction::context);
        let transaction = action["minimum"].as_i64().into_iter().fold(transaction, Transaction::minimum);
        let transaction = action["maximum"].as_i64().into_iter().fold(transaction, Transaction::maximum);
        Ok(milliseconds(action, "ttl_ms").into_iter().fold(transaction, Transaction::ttl))
    }
}
