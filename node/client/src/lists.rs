//! Reads the lists that are too long for the response with their variable.

use prost_types::Any;
use snakepit_proto::bridge;
use snakepit_proto::session::ReadListRequest;
use snakepit_proto::session::sessions_client::SessionsClient as Sessions;
use snakepit_proto::values::TYPE_URL_PREFIX;

use crate::call::rpc;
use crate::error::Result;
use crate::{Client, ClientError, Variable};

impl Client {
    /// Convert a variable of a response. If its items were left out, read those of the same version.
    pub(crate) async fn whole_variable(
        &self,
        session: &str,
        mut variable: bridge::Variable,
    ) -> Result<Variable> {
        if variable.unsent_items > 0 && variable.value.is_none() {
            variable.value = Some(self.unsent_list(session, &variable).await?);
        }
        variable.try_into()
    }

    async fn unsent_list(&self, session: &str, variable: &bridge::Variable) -> Result<Any> {
        let mut request = ReadListRequest {
            session_id: session.to_owned(),
            variable_identifier: variable.id.clone(),
            newest_first: true,
            at_position: variable.unsent_position,
            ..ReadListRequest::default()
        };
        let mut items = Vec::new();
        while request.from < variable.unsent_items {
            request.limit = variable.unsent_items - request.from;
            let part = self
                .read(request.clone(), rpc!(Sessions::read_list))
                .await?
                .value;
            if part.version != variable.version
                || (part.items.is_empty() && part.next_page_token.is_empty())
            {
                let name = &variable.name;
                let text = format!("list {name} has changed while it was read; hint: retry");
                return Err(ClientError::Conflict(text.into()));
            }
            request.from += part.items.len() as u64;
            request.page_token = part.next_page_token;
            items.extend(part.items.into_iter().map(|item| item.value));
        }
        items.reverse();
        Ok(Any {
            type_url: format!("{TYPE_URL_PREFIX}list"),
            value: [&b"["[..], &items.join(&b','), b"]"].concat(),
        })
    }
}
