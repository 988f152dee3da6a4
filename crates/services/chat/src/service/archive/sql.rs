//! The archive writer's SQL statements and their results. The first column of each result row is a tag that
//! gives the row's type.

use data_encoding::HEXLOWER;
use ovid_agent::SqlValue::{Number, Numbers, Text};
use ovid_agent::{SqlStatement, SqlValue};

use super::super::{ClusterIdentity, ConversationId, Place, Sequence};
use super::ArchiveSettings;
use super::batch::{Batch, without_nul};
use super::sweep::PART_IDS;

/// The chat's row in the table `logs`, as this writer last saw it. A lease is valid for one transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    pub log: i64,
    /// How many records of the replicated log the last writer had applied.
    pub records: u64,
    token: String,
    /// The tables' Postgres file node numbers. They change on `TRUNCATE`, so the writer detects a truncation
    /// even if the chat's row in `logs` is untouched.
    files: String,
}

/// The result of a transaction.
#[derive(Debug, Default)]
pub(super) struct Reply {
    pub lease: Lease,
    /// The last archived message of each compared conversation, and its time. Both are 0 if there is no
    /// message.
    pub ends: Vec<(Place, u64)>,
    /// Deleted conversations that still have archived messages.
    pub not_yet_deleted: Vec<i64>,
    /// The next page of archived ids, as requested by the sweep (the writer's pass over all ids).
    pub users: Vec<i64>,
    pub conversations: Vec<i64>,
}

impl Reply {
    pub(super) fn read(rows: &[Vec<SqlValue>]) -> Option<Self> {
        let mut reply = Self::default();
        for row in rows {
            let (Text(kind), columns) = row.split_first()? else { return None };
            match (kind.as_str(), columns) {
                ("lease", [Number(log), Number(records), Text(token)]) => {
                    (reply.lease.log, reply.lease.records) = (*log, records.cast_unsigned());
                    reply.lease.token.clone_from(token);
                }
                ("files", [Text(files)]) => reply.lease.files.clone_from(files),
                ("end", columns) => reply.ends.push(place_and_time(columns)?),
                ("not yet deleted", [Number(id)]) => reply.not_yet_deleted.push(*id),
                ("user", [Number(id)]) => reply.users.push(*id),
                ("conversation", [Number(id)]) => reply.conversations.push(*id),
                ("retired", []) => {}
                _ => return None,
            }
        }
        Some(reply)
    }
}

pub(super) fn place_and_time(columns: &[SqlValue]) -> Option<(Place, u64)> {
    let [Number(id), Number(number), Number(time_ms)] = columns else { return None };
    let (conversation, sequence) = (ConversationId(id.cast_unsigned()), Sequence(number.cast_unsigned()));
    Some((Place { conversation, sequence }, time_ms.cast_unsigned()))
}

/// The key of the chat's row in the table `logs`, as a statement parameter.
pub(super) fn log_key(cluster: ClusterIdentity) -> SqlValue {
    Text(HEXLOWER.encode(&cluster.0))
}

/// Statements that create the schema and the chat's row in `logs` if necessary, and return the lease.
pub(super) fn open(settings: &ArchiveSettings, cluster: ClusterIdentity) -> Vec<SqlStatement> {
    vec![
        SqlStatement::new(YIELD, []),
        SqlStatement::new(include_str!("schema.sql"), []),
        SqlStatement::new(OPEN, [log_key(cluster), Text(without_nul(&settings.tag).into())]),
        SqlStatement::new(FILES, [Text(String::new())]),
    ]
}

pub(super) fn retire(lease: &Lease) -> Vec<SqlStatement> {
    let mut statements = fence(lease, lease.records);
    statements.push(SqlStatement::new(RETIRE, [Number(lease.log)]).or_fail(RETIRED_TWICE));
    statements
}

/// Returns the statements that write a batch. `records` is the number of records that the state has applied.
pub(super) fn write(lease: &Lease, records: u64, batch: Batch) -> Vec<SqlStatement> {
    let mut statements = fence(lease, records);
    // Omit a statement if any of its parameters is `None`.
    let mut add = |text, parameters: Vec<Option<SqlValue>>| {
        let all: Option<Vec<_>> = [Some(Number(lease.log))].into_iter().chain(parameters).collect();
        statements.extend(all.map(|all| SqlStatement::new(text, all)));
    };
    let ids = |ids: &[i64]| (!ids.is_empty()).then(|| Numbers(ids.to_vec()));
    let members = batch.members.finish();
    add(DELETE_USERS, vec![ids(&batch.deleted_users)]);
    add(PUT_USERS, vec![batch.users.finish()]);
    for text in DELETE_CONVERSATIONS {
        add(text, vec![ids(&batch.deleted_conversations)]);
    }
    add(PUT_CONVERSATIONS, vec![batch.conversations.finish()]);
    add(DELETE_MEMBERS, vec![ids(&batch.left.0), ids(&batch.left.1)]);
    add(DELETE_OTHER_MEMBERS, vec![ids(&batch.compared), members.clone()]);
    add(PUT_MEMBERS, vec![members]);
    add(PUT_MESSAGES, vec![batch.messages.finish()]);
    add(ENDS, vec![ids(&batch.compared)]);
    let part = |first: Option<i64>| vec![first.map(Number), Some(Number(i64::from(PART_IDS) + 1))];
    add(USER_IDS, part(batch.sweep.archived_users));
    add(CONVERSATION_IDS, part(batch.sweep.archived_conversations));
    statements
}

/// Returns statements that fail unless the database still matches `lease`. Their result is the next lease.
fn fence(lease: &Lease, records: u64) -> Vec<SqlStatement> {
    let renewal = [Number(lease.log), Text(lease.token.clone()), Number(records.cast_signed())];
    vec![
        SqlStatement::new(YIELD, []),
        SqlStatement::new(LOCK, []),
        SqlStatement::new(FILES, [Text(lease.files.clone())]).or_fail("a table was emptied or rewritten"),
        SqlStatement::new(RENEW, renewal)
            .or_fail("another server has written, or the database was restored to an earlier state"),
    ]
}

/// Makes the writer lose any deadlock with an operator's statement. The writer gives up after 500 ms, whereas
/// Postgres detects a deadlock only after one second and may then abort either side.
const YIELD: &str = "SET LOCAL lock_timeout = '500ms'";

/// Blocks `TRUNCATE`, but not other writers.
const LOCK: &str = "
    LOCK ovid_chat.logs, ovid_chat.users, ovid_chat.conversations, ovid_chat.members, ovid_chat.messages
    IN ROW EXCLUSIVE MODE";

const FILES: &str = "
    SELECT 'files', files FROM concat_ws(' ', pg_relation_filenode('ovid_chat.users'),
        pg_relation_filenode('ovid_chat.members'), pg_relation_filenode('ovid_chat.messages')) files
    WHERE $1::text IN ('', files)";

const OPEN: &str = "
    INSERT INTO ovid_chat.logs (cluster, tag) VALUES ($1, $2)
    ON CONFLICT (cluster) WHERE retired_at IS NULL DO UPDATE SET tag = excluded.tag
    RETURNING 'lease', id, records, token";

const RENEW: &str = "
    UPDATE ovid_chat.logs SET token = DEFAULT, records = $3, written_at = now()
    WHERE id = $1 AND token = $2 AND retired_at IS NULL
    RETURNING 'lease', id, records, token";

/// Retires the chat's archived rows, so that the chat is copied again from scratch. This is allowed at most
/// once per hour. Otherwise a chat and a running clone of it would fill the database, because each would keep
/// retiring the other's rows and writing a new copy.
const RETIRE: &str = "
    UPDATE ovid_chat.logs l SET retired_at = now() WHERE id = $1 AND NOT EXISTS (
        SELECT FROM ovid_chat.logs
        WHERE cluster = l.cluster AND retired_at > now() - interval '1 hour')
    RETURNING 'retired'";

const RETIRED_TWICE: &str = "the archive has data that the chat lacks, for the second time in an hour; \
    make sure that no copy of this chat writes to the archive, then set retired_at in the chat's row \
    of ovid_chat.logs";

const DELETE_USERS: &str = "DELETE FROM ovid_chat.users WHERE log = $1 AND id = ANY($2)";

const PUT_USERS: &str = "
    INSERT INTO ovid_chat.users AS u (log, id, name, email, home)
    SELECT $1, * FROM json_to_recordset($2::text::json) AS (id bigint, name text, email text, home text)
    ON CONFLICT (log, id) DO UPDATE SET name = excluded.name, email = excluded.email, home = excluded.home
    WHERE (u.name, u.email, u.home) IS DISTINCT FROM (excluded.name, excluded.email, excluded.home)";

/// Deleting a long conversation takes several transactions. The newest messages are deleted first, so that
/// the remainder has no gaps.
const DELETE_CONVERSATIONS: [&str; 4] = [
    "DELETE FROM ovid_chat.members WHERE log = $1 AND conversation = ANY($2)",
    "DELETE FROM ovid_chat.messages WHERE ctid = ANY(ARRAY(
        SELECT m.ctid FROM unnest($2::bigint[]) id, LATERAL (
            SELECT ctid FROM ovid_chat.messages WHERE log = $1 AND conversation = id
            ORDER BY number DESC LIMIT 10000) m
        LIMIT 10000))",
    "DELETE FROM ovid_chat.conversations c WHERE log = $1 AND id = ANY($2)
        AND (SELECT min(number) FROM ovid_chat.messages WHERE log = $1 AND conversation = c.id) IS NULL",
    "UPDATE ovid_chat.conversations SET kind = 'deleted' WHERE log = $1 AND id = ANY($2)
        RETURNING 'not yet deleted', id",
];

const PUT_CONVERSATIONS: &str = "
    INSERT INTO ovid_chat.conversations AS c (log, id, kind, name, maker, cluster)
    SELECT $1, * FROM json_to_recordset($2::text::json) AS (id bigint, kind text, name text, maker bigint, cluster text)
    ON CONFLICT (log, id) DO UPDATE
    SET kind = excluded.kind, name = excluded.name, maker = excluded.maker, cluster = excluded.cluster
    WHERE (c.kind, c.name, c.maker, c.cluster)
        IS DISTINCT FROM (excluded.kind, excluded.name, excluded.maker, excluded.cluster)";

const DELETE_MEMBERS: &str = "
    DELETE FROM ovid_chat.members WHERE log = $1 AND conversation = ANY($2)
    AND (conversation, user_id) IN (SELECT * FROM unnest($2::bigint[], $3::bigint[]))";

const DELETE_OTHER_MEMBERS: &str = "
    DELETE FROM ovid_chat.members WHERE log = $1 AND conversation = ANY($2) AND (conversation, user_id) NOT IN (
        SELECT * FROM json_to_recordset($3::text::json) AS (conversation bigint, user_id bigint))";

const PUT_MEMBERS: &str = "
    INSERT INTO ovid_chat.members AS m (log, conversation, user_id, first_message, read_upto)
    SELECT $1, * FROM json_to_recordset($2::text::json)
        AS (conversation bigint, user_id bigint, first_message bigint, read_upto bigint)
    ON CONFLICT (log, conversation, user_id) DO UPDATE
    SET first_message = excluded.first_message, read_upto = excluded.read_upto
    WHERE (m.first_message, m.read_upto) <> (excluded.first_message, excluded.read_upto)";

const PUT_MESSAGES: &str = "
    INSERT INTO ovid_chat.messages (log, conversation, number, time, sender_id, sender, text, raw, client_time, words)
    SELECT $1, conversation, number, to_timestamp(time_ms / 1000) + time_ms % 1000 * interval '1 ms', sender_id, sender,
        text, decode(raw, 'hex'), client_time, array_to_tsvector(string_to_array(words, ' '))
    FROM json_to_recordset($2::text::json) AS (conversation bigint, number bigint, time_ms bigint, sender_id bigint,
        sender text, text text, raw text, client_time text, words text)";

const ENDS: &str = "
    SELECT 'end', id, coalesce(number, 0), coalesce(extract(epoch FROM time) * 1000, 0)::bigint
    FROM unnest($2::bigint[]) id LEFT JOIN LATERAL (
        SELECT number, time FROM ovid_chat.messages WHERE log = $1 AND conversation = id
        ORDER BY number DESC LIMIT 1) m ON true";

const USER_IDS: &str =
    "SELECT 'user', id FROM ovid_chat.users WHERE log = $1 AND id >= $2 ORDER BY id LIMIT $3";

const CONVERSATION_IDS: &str =
    "SELECT 'conversation', id FROM ovid_chat.conversations WHERE log = $1 AND id >= $2 ORDER BY id LIMIT $3";
