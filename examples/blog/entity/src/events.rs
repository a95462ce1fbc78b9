use crate::post;
use outbox_seaorm::prelude::*;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "blog.post-created", version = 1)]
pub struct PostCreated {
    pub id: i64,
}

#[on_save(entity = post, name = "post")]
fn post_events(change: Change<'_, post::Model>, events: &mut EventBuffer<post::Model>) {
    if let Change::Inserted(post) = change {
        events.raise(PostCreated { id: post.id });
    }
}
