--
-- PostgreSQL database dump
--



SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: recovery_claim_0032(text, text, text, text, text, boolean, bigint, double precision, bigint, text, double precision, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH ready AS MATERIALIZED (SELECT p.column1 AS priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3),
            (2), (1), (0)) AS p WHERE p.column1 <= in_priority_max::INTEGER AND (SELECT pauses.queue FROM
            pauses WHERE pauses.queue = in_queues::VARCHAR) IS NULL AND (SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now)
            ORDER BY t.available_at, t.number LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT t.number
            FROM tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until <
            t.deadline) THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE
            t.deadline END LIMIT 1) IS NOT NULL OR (SELECT t.number FROM tasks AS t WHERE (t.state =
            'suspended' OR t.state = 'asked' OR t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence
            FROM journal AS s WHERE s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS
            has_overdue, EXISTS (SELECT 1 FROM task_limits WHERE task_limits.queue =
            in_queues::VARCHAR COLLATE "C") AS is_limited), matches AS MATERIALIZED (SELECT locked.number AS number,
            locked.queue AS queue, locked.priority AS priority, locked.available_at AS available_at, locked.received_at
            AS received_at, locked.deadline AS deadline, locked.fence AS fence, locked.attempts AS attempts,
            locked.has_default_attempts AS has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key,
            locked.tenant AS tenant, m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN
            (m.details IS NULL OR (SELECT task_steps.has_details IS NULL AS anon_1 FROM
            task_steps WHERE task_steps.number = m.number ORDER BY
            task_steps.step, task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS
            details, inbox.task_id AS task_id, inbox.sender AS sender,
            inbox.message_id AS message_id, m.payload AS payload, checkpoints.data AS data,
            m.root AS root, CASE WHEN (m.root IS NULL) THEN locked.budget_usd ELSE (SELECT first_task.budget_usd FROM
            tasks AS first_task WHERE first_task.number = m.root) END AS budget_usd,
            octet_length(inbox.payload) AS size_bytes, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS next_priority, NULL AS has_overdue, NULL AS
            is_limited FROM (SELECT t.number AS number, t.queue AS queue, t.priority AS priority, t.available_at AS
            available_at, t.received_at AS received_at, t.deadline AS deadline, t.fence AS fence, t.attempts AS
            attempts, t.has_default_attempts AS has_default_attempts, t.max_attempts AS max_attempts, t.key AS key,
            t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS table_id FROM tasks AS t WHERE
            t.state = 'pending' AND t.queue = in_queues::VARCHAR AND t.priority = (SELECT ready.priority FROM ready
            WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_2 FROM
            checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (in_with_isolated OR t.isolated_at IS NULL) ORDER BY t.available_at, t.number LIMIT in_limit::INTEGER FOR NO
            KEY UPDATE SKIP LOCKED) AS locked JOIN inbox ON inbox.number = ANY
            (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number]) AND
            octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER), claim AS (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until
            FROM matches HAVING bool_and(CASE WHEN (matches.number IS NULL) THEN matches.next_priority IS NULL WHEN
            (matches.payload IS NULL) THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) >
            max(matches.now)), claimed AS (UPDATE tasks SET resumes=0, state='running',
            attempts=(tasks.attempts + 1), fence=(tasks.fence + 1), owner=in_by::VARCHAR,
            claimed_at=(SELECT claim.now FROM claim), lease_until=(SELECT claim.lease_until FROM claim) WHERE
            tasks.number = ANY (ARRAY(SELECT matches.number FROM matches)) AND (SELECT claim.lease_until
            FROM claim) IS NOT NULL RETURNING 1) SELECT matches.number, matches.queue, matches.priority,
            matches.available_at, matches.received_at, matches.deadline, matches.fence, matches.attempts,
            matches.has_default_attempts, matches.max_attempts, matches.key, matches.tenant, matches.traceparent,
            matches.title, matches.carried, matches.details, matches.task_id, matches.sender, matches.message_id,
            matches.payload, matches.data, matches.root, matches.budget_usd, matches.size_bytes, matches.now,
            matches.table_id, matches.next_priority, matches.has_overdue, matches.is_limited, (SELECT claim.lease_until
            FROM claim) AS lease_until, (SELECT count(*) AS count_1 FROM claimed) + 0 AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 0 AND (lease_until IS NOT NULL OR (task_count = 0 AND next_priority IS NULL AND NOT has_overdue AND NOT is_limited))) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_bookmark_0032(text, text, text, text, text, boolean, bigint, double precision, text, double precision, bigint, text, double precision, bigint, text, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_bookmark_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_numbers text, in_overdue_since double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_table_id bigint, in_times text, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH ready AS MATERIALIZED (SELECT p.column1 AS priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3),
            (2), (1), (0)) AS p WHERE p.column1 <= in_priority_max::INTEGER AND (SELECT pauses.queue FROM
            pauses WHERE pauses.queue = in_queues::VARCHAR) IS NULL AND (SELECT tableoid FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_2)[(p.column1 +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_3)[(p.column1 + 1)]) ORDER BY t.available_at,
            t.number LIMIT 1) = in_table_id::BIGINT), checks AS MATERIALIZED (SELECT (SELECT t.number FROM
            tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until < t.deadline)
            THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END >= in_overdue_since
            ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END LIMIT 1) IS NOT NULL
            OR (SELECT t.number FROM tasks AS t WHERE (t.state = 'suspended' OR t.state = 'asked' OR
            t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM journal AS s WHERE
            s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS has_overdue, EXISTS (SELECT 1 FROM
            task_limits WHERE task_limits.queue = in_queues::VARCHAR COLLATE "C") AS
            is_limited), matches AS MATERIALIZED (SELECT locked.number AS number, locked.queue AS queue, locked.priority
            AS priority, locked.available_at AS available_at, locked.received_at AS received_at, locked.deadline AS
            deadline, locked.fence AS fence, locked.attempts AS attempts, locked.has_default_attempts AS
            has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key, locked.tenant AS tenant,
            m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN (m.details IS NULL OR
            (SELECT task_steps.has_details IS NULL AS anon_1 FROM task_steps WHERE
            task_steps.number = m.number ORDER BY task_steps.step,
            task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS details, inbox.task_id
            AS task_id, inbox.sender AS sender, inbox.message_id AS message_id, m.payload AS
            payload, checkpoints.data AS data, m.root AS root, CASE WHEN (m.root IS NULL) THEN
            locked.budget_usd ELSE (SELECT first_task.budget_usd FROM tasks AS first_task WHERE
            first_task.number = m.root) END AS budget_usd, octet_length(inbox.payload) AS size_bytes,
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS
            next_priority, NULL AS has_overdue, NULL AS is_limited FROM (SELECT t.number AS number, t.queue AS queue,
            t.priority AS priority, t.available_at AS available_at, t.received_at AS received_at, t.deadline AS
            deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS has_default_attempts,
            t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS
            table_id FROM tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND
            t.priority = (SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue)
            AND NOT checks.is_limited AS anon_4 FROM checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND (t.available_at, t.number) >= ((SELECT
            CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_5)[((SELECT ready.priority FROM ready WHERE (SELECT
            (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_4 FROM checks) LIMIT 1) +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_6)[((SELECT ready.priority FROM ready WHERE
            (SELECT (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_4 FROM checks)
            LIMIT 1) + 1)]) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (in_with_isolated OR t.isolated_at IS NULL) ORDER BY t.available_at, t.number LIMIT in_limit::INTEGER FOR NO
            KEY UPDATE SKIP LOCKED) AS locked JOIN inbox ON inbox.number = ANY
            (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number]) AND
            octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER), claim AS (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until
            FROM matches HAVING bool_and(CASE WHEN (matches.number IS NULL) THEN false WHEN (matches.payload IS NULL)
            THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) > max(matches.now)), claimed AS
            (UPDATE tasks SET resumes=0, state='running', attempts=(tasks.attempts + 1),
            fence=(tasks.fence + 1), owner=in_by::VARCHAR, claimed_at=(SELECT claim.now FROM claim),
            lease_until=(SELECT claim.lease_until FROM claim) WHERE tasks.number = ANY (ARRAY(SELECT
            matches.number FROM matches)) AND (SELECT claim.lease_until FROM claim) IS NOT NULL RETURNING 1) SELECT
            matches.number, matches.queue, matches.priority, matches.available_at, matches.received_at,
            matches.deadline, matches.fence, matches.attempts, matches.has_default_attempts, matches.max_attempts,
            matches.key, matches.tenant, matches.traceparent, matches.title, matches.carried, matches.details,
            matches.task_id, matches.sender, matches.message_id, matches.payload, matches.data, matches.root,
            matches.budget_usd, matches.size_bytes, matches.now, matches.table_id, matches.next_priority,
            matches.has_overdue, matches.is_limited, (SELECT claim.lease_until FROM claim) AS lease_until, (SELECT
            count(*) AS count_1 FROM claimed) + 0 AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 0 AND (lease_until IS NOT NULL)) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_bookmark_ends_0032(text, text, text, text, text, bigint, text, boolean, bigint, double precision, text, double precision, bigint, text, double precision, bigint, text, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_bookmark_ends_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_count bigint, in_ends text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_numbers text, in_overdue_since double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_table_id bigint, in_times text, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH ready AS MATERIALIZED (SELECT p.column1 AS priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3),
            (2), (1), (0)) AS p WHERE p.column1 <= in_priority_max::INTEGER AND (SELECT pauses.queue FROM
            pauses WHERE pauses.queue = in_queues::VARCHAR) IS NULL AND (SELECT tableoid FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_2)[(p.column1 +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_3)[(p.column1 + 1)]) ORDER BY t.available_at,
            t.number LIMIT 1) = in_table_id::BIGINT), checks AS MATERIALIZED (SELECT (SELECT t.number FROM
            tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until < t.deadline)
            THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END >= in_overdue_since
            ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END LIMIT 1) IS NOT NULL
            OR (SELECT t.number FROM tasks AS t WHERE (t.state = 'suspended' OR t.state = 'asked' OR
            t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM journal AS s WHERE
            s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS has_overdue, EXISTS (SELECT 1 FROM
            task_limits WHERE task_limits.queue = in_queues::VARCHAR COLLATE "C") AS
            is_limited), clock AS MATERIALIZED (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now),
            ends AS MATERIALIZED (SELECT anon_7.place AS place, split_part(anon_7.line, chr(9), 5) AS result,
            valid.number AS number, valid.reply_to AS reply_to FROM string_to_table(in_ends::VARCHAR, chr(10)) WITH
            ORDINALITY AS anon_7(line, place) JOIN LATERAL (SELECT e.number AS number, e.reply_to AS reply_to FROM
            tasks AS e WHERE e.number = (SELECT inbox.number FROM inbox WHERE
            inbox.task_id = split_part(anon_7.line, chr(9), 2)) AND e.owner = split_part(anon_7.line,
            chr(9), 3) AND e.fence = CAST(split_part(anon_7.line, chr(9), 4) AS BIGINT) AND e.lease_until > (SELECT
            clock.now FROM clock) AND e.deadline > (SELECT clock.now FROM clock) AND e.key IS NULL AND e.caller IS NULL
            FOR NO KEY UPDATE SKIP LOCKED) AS valid ON true), matches AS MATERIALIZED (SELECT search.number AS number,
            search.queue AS queue, search.priority AS priority, search.available_at AS available_at, search.received_at
            AS received_at, search.deadline AS deadline, search.fence AS fence, search.attempts AS attempts,
            search.has_default_attempts AS has_default_attempts, search.max_attempts AS max_attempts, search.key AS key,
            search.tenant AS tenant, search.traceparent AS traceparent, search.title AS title, search.carried AS
            carried, search.details AS details, search.task_id AS task_id, search.sender AS sender, search.message_id AS
            message_id, search.payload AS payload, search.data AS data, search.root AS root, search.budget_usd AS
            budget_usd, search.size_bytes AS size_bytes, search.now AS now, search.table_id AS table_id,
            search.next_priority AS next_priority, search.has_overdue AS has_overdue, search.is_limited AS is_limited
            FROM (SELECT locked.number AS number, locked.queue AS queue, locked.priority AS priority,
            locked.available_at AS available_at, locked.received_at AS received_at, locked.deadline AS deadline,
            locked.fence AS fence, locked.attempts AS attempts, locked.has_default_attempts AS has_default_attempts,
            locked.max_attempts AS max_attempts, locked.key AS key, locked.tenant AS tenant, m.traceparent AS
            traceparent, m.title AS title, m.carried AS carried, CASE WHEN (m.details IS NULL OR (SELECT
            task_steps.has_details IS NULL AS anon_1 FROM task_steps WHERE
            task_steps.number = m.number ORDER BY task_steps.step,
            task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS details, inbox.task_id
            AS task_id, inbox.sender AS sender, inbox.message_id AS message_id, m.payload AS
            payload, checkpoints.data AS data, m.root AS root, CASE WHEN (m.root IS NULL) THEN
            locked.budget_usd ELSE (SELECT first_task.budget_usd FROM tasks AS first_task WHERE
            first_task.number = m.root) END AS budget_usd, octet_length(inbox.payload) AS size_bytes,
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS
            next_priority, NULL AS has_overdue, NULL AS is_limited FROM (SELECT t.number AS number, t.queue AS queue,
            t.priority AS priority, t.available_at AS available_at, t.received_at AS received_at, t.deadline AS
            deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS has_default_attempts,
            t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS
            table_id FROM tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND
            t.priority = (SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue)
            AND NOT checks.is_limited AS anon_4 FROM checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND (t.available_at, t.number) >= ((SELECT
            CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_5)[((SELECT ready.priority FROM ready WHERE (SELECT
            (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_4 FROM checks) LIMIT 1) +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_6)[((SELECT ready.priority FROM ready WHERE
            (SELECT (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_4 FROM checks)
            LIMIT 1) + 1)]) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (in_with_isolated OR t.isolated_at IS NULL) ORDER BY t.available_at, t.number LIMIT in_limit::INTEGER FOR NO
            KEY UPDATE SKIP LOCKED) AS locked JOIN inbox ON inbox.number = ANY
            (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number]) AND
            octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER) AS search WHERE (SELECT count(*) AS count_1 FROM ends) = in_count::INTEGER), claim AS
            (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until FROM matches HAVING
            bool_and(CASE WHEN (matches.number IS NULL) THEN false WHEN (matches.payload IS NULL) THEN false ELSE
            matches.budget_usd IS NULL END) AND min(matches.deadline) > max(matches.now)), claimed AS (UPDATE
            tasks SET resumes=0, state='running', attempts=(tasks.attempts + 1),
            fence=(tasks.fence + 1), owner=in_by::VARCHAR, claimed_at=(SELECT claim.now FROM claim),
            lease_until=(SELECT claim.lease_until FROM claim) WHERE tasks.number = ANY (ARRAY(SELECT
            matches.number FROM matches)) AND (SELECT claim.lease_until FROM claim) IS NOT NULL RETURNING 1), ended AS
            (UPDATE tasks SET state='done', lease_until=NULL, ended_at=(SELECT clock.now FROM clock) WHERE
            tasks.number = ANY (ARRAY(SELECT ends.number FROM ends)) AND (SELECT count(*) AS count_1 FROM
            ends) = in_count::INTEGER RETURNING 1), replies AS (INSERT INTO outbox (number, recipient,
            result, state, available_at, fence) SELECT ends.number AS number, ends.reply_to AS reply_to, ends.result AS
            result, CASE WHEN (ends.reply_to IS NULL) THEN 'kept' ELSE 'pending' END AS anon_8, (SELECT clock.now FROM
            clock) AS anon_9, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_1 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_10 FROM ends WHERE (SELECT
            count(*) AS count_1 FROM ends) = in_count::INTEGER RETURNING 1) SELECT matches.number, matches.queue,
            matches.priority, matches.available_at, matches.received_at, matches.deadline, matches.fence,
            matches.attempts, matches.has_default_attempts, matches.max_attempts, matches.key, matches.tenant,
            matches.traceparent, matches.title, matches.carried, matches.details, matches.task_id, matches.sender,
            matches.message_id, matches.payload, matches.data, matches.root, matches.budget_usd, matches.size_bytes,
            matches.now, matches.table_id, matches.next_priority, matches.has_overdue, matches.is_limited, (SELECT
            claim.lease_until FROM claim) AS lease_until, (SELECT count(*) AS count_2 FROM claimed) + (SELECT count(*)
            AS count_3 FROM ended) + (SELECT count(*) AS count_4 FROM replies) AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 2 AND (lease_until IS NOT NULL)) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_ends_0032(text, text, text, text, text, bigint, text, boolean, bigint, double precision, bigint, text, double precision, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_ends_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_count bigint, in_ends text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH ready AS MATERIALIZED (SELECT p.column1 AS priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3),
            (2), (1), (0)) AS p WHERE p.column1 <= in_priority_max::INTEGER AND (SELECT pauses.queue FROM
            pauses WHERE pauses.queue = in_queues::VARCHAR) IS NULL AND (SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now)
            ORDER BY t.available_at, t.number LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT t.number
            FROM tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until <
            t.deadline) THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE
            t.deadline END LIMIT 1) IS NOT NULL OR (SELECT t.number FROM tasks AS t WHERE (t.state =
            'suspended' OR t.state = 'asked' OR t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence
            FROM journal AS s WHERE s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS
            has_overdue, EXISTS (SELECT 1 FROM task_limits WHERE task_limits.queue =
            in_queues::VARCHAR COLLATE "C") AS is_limited), clock AS MATERIALIZED (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now), ends AS MATERIALIZED (SELECT anon_3.place AS place,
            split_part(anon_3.line, chr(9), 5) AS result, valid.number AS number, valid.reply_to AS reply_to FROM
            string_to_table(in_ends::VARCHAR, chr(10)) WITH ORDINALITY AS anon_3(line, place) JOIN LATERAL (SELECT
            e.number AS number, e.reply_to AS reply_to FROM tasks AS e WHERE e.number = (SELECT
            inbox.number FROM inbox WHERE inbox.task_id = split_part(anon_3.line,
            chr(9), 2)) AND e.owner = split_part(anon_3.line, chr(9), 3) AND e.fence = CAST(split_part(anon_3.line,
            chr(9), 4) AS BIGINT) AND e.lease_until > (SELECT clock.now FROM clock) AND e.deadline > (SELECT clock.now
            FROM clock) AND e.key IS NULL AND e.caller IS NULL FOR NO KEY UPDATE SKIP LOCKED) AS valid ON true), matches
            AS MATERIALIZED (SELECT search.number AS number, search.queue AS queue, search.priority AS priority,
            search.available_at AS available_at, search.received_at AS received_at, search.deadline AS deadline,
            search.fence AS fence, search.attempts AS attempts, search.has_default_attempts AS has_default_attempts,
            search.max_attempts AS max_attempts, search.key AS key, search.tenant AS tenant, search.traceparent AS
            traceparent, search.title AS title, search.carried AS carried, search.details AS details, search.task_id AS
            task_id, search.sender AS sender, search.message_id AS message_id, search.payload AS payload, search.data AS
            data, search.root AS root, search.budget_usd AS budget_usd, search.size_bytes AS size_bytes, search.now AS
            now, search.table_id AS table_id, search.next_priority AS next_priority, search.has_overdue AS has_overdue,
            search.is_limited AS is_limited FROM (SELECT locked.number AS number, locked.queue AS queue, locked.priority
            AS priority, locked.available_at AS available_at, locked.received_at AS received_at, locked.deadline AS
            deadline, locked.fence AS fence, locked.attempts AS attempts, locked.has_default_attempts AS
            has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key, locked.tenant AS tenant,
            m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN (m.details IS NULL OR
            (SELECT task_steps.has_details IS NULL AS anon_1 FROM task_steps WHERE
            task_steps.number = m.number ORDER BY task_steps.step,
            task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS details, inbox.task_id
            AS task_id, inbox.sender AS sender, inbox.message_id AS message_id, m.payload AS
            payload, checkpoints.data AS data, m.root AS root, CASE WHEN (m.root IS NULL) THEN
            locked.budget_usd ELSE (SELECT first_task.budget_usd FROM tasks AS first_task WHERE
            first_task.number = m.root) END AS budget_usd, octet_length(inbox.payload) AS size_bytes,
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS
            next_priority, NULL AS has_overdue, NULL AS is_limited FROM (SELECT t.number AS number, t.queue AS queue,
            t.priority AS priority, t.available_at AS available_at, t.received_at AS received_at, t.deadline AS
            deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS has_default_attempts,
            t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS
            table_id FROM tasks AS t WHERE t.state = 'pending' AND t.queue = in_queues::VARCHAR AND
            t.priority = (SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue)
            AND NOT checks.is_limited AS anon_2 FROM checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND (in_with_isolated OR t.isolated_at IS NULL) ORDER BY t.available_at,
            t.number LIMIT in_limit::INTEGER FOR NO KEY UPDATE SKIP LOCKED) AS locked JOIN inbox ON
            inbox.number = ANY (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number =
            ANY (ARRAY[locked.number]) AND octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN
            checkpoints ON checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority
            FROM ready LIMIT 1 OFFSET 1) END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS
            is_limited FROM checks LIMIT in_limit::INTEGER) AS search WHERE (SELECT count(*) AS count_1 FROM ends) =
            in_count::INTEGER), claim AS (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until
            FROM matches HAVING bool_and(CASE WHEN (matches.number IS NULL) THEN matches.next_priority IS NULL WHEN
            (matches.payload IS NULL) THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) >
            max(matches.now)), claimed AS (UPDATE tasks SET resumes=0, state='running',
            attempts=(tasks.attempts + 1), fence=(tasks.fence + 1), owner=in_by::VARCHAR,
            claimed_at=(SELECT claim.now FROM claim), lease_until=(SELECT claim.lease_until FROM claim) WHERE
            tasks.number = ANY (ARRAY(SELECT matches.number FROM matches)) AND (SELECT claim.lease_until
            FROM claim) IS NOT NULL RETURNING 1), ended AS (UPDATE tasks SET state='done',
            lease_until=NULL, ended_at=(SELECT clock.now FROM clock) WHERE tasks.number = ANY (ARRAY(SELECT
            ends.number FROM ends)) AND (SELECT count(*) AS count_1 FROM ends) = in_count::INTEGER RETURNING 1), replies
            AS (INSERT INTO outbox (number, recipient, result, state, available_at, fence) SELECT
            ends.number AS number, ends.reply_to AS reply_to, ends.result AS result, CASE WHEN (ends.reply_to IS NULL)
            THEN 'kept' ELSE 'pending' END AS anon_4, (SELECT clock.now FROM clock) AS anon_5, (SELECT
            coalesce(max(journal.fence), 0::INTEGER) AS coalesce_1 FROM journal WHERE
            journal.number = 0::BIGINT) AS anon_6 FROM ends WHERE (SELECT count(*) AS count_1 FROM ends) =
            in_count::INTEGER RETURNING 1) SELECT matches.number, matches.queue, matches.priority, matches.available_at,
            matches.received_at, matches.deadline, matches.fence, matches.attempts, matches.has_default_attempts,
            matches.max_attempts, matches.key, matches.tenant, matches.traceparent, matches.title, matches.carried,
            matches.details, matches.task_id, matches.sender, matches.message_id, matches.payload, matches.data,
            matches.root, matches.budget_usd, matches.size_bytes, matches.now, matches.table_id, matches.next_priority,
            matches.has_overdue, matches.is_limited, (SELECT claim.lease_until FROM claim) AS lease_until, (SELECT
            count(*) AS count_2 FROM claimed) + (SELECT count(*) AS count_3 FROM ended) + (SELECT count(*) AS count_4
            FROM replies) AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 2 AND (lease_until IS NOT NULL OR (task_count = 0 AND next_priority IS NULL AND NOT has_overdue AND NOT is_limited))) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_many_0032(text, text, text, text, text, boolean, bigint, double precision, bigint, text, double precision, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_many_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH RECURSIVE queues AS MATERIALIZED (SELECT names.value AS queue FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS names WHERE CASE WHEN ((SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = names.value ORDER BY t.priority,
            t.available_at DESC LIMIT 1) IS NOT NULL) THEN (SELECT pauses.queue FROM pauses
            WHERE pauses.queue = names.value) IS NULL END), ready AS MATERIALIZED (SELECT p.column1 AS
            priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3), (2), (1), (0)) AS p WHERE p.column1 <=
            in_priority_max::INTEGER AND (SELECT 1 FROM queues WHERE (SELECT t.number FROM tasks AS t WHERE
            t.state = 'pending' AND t.queue = queues.queue AND t.priority = p.column1 AND t.available_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY t.available_at, t.number LIMIT 1)
            IS NOT NULL LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT t.number FROM tasks
            AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until
            ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY CASE
            WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END LIMIT 1) IS NOT NULL OR (SELECT
            t.number FROM tasks AS t WHERE (t.state = 'suspended' OR t.state = 'asked' OR t.state =
            'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER
            BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM journal AS s WHERE s.number = -1 AND
            s.subject = 'stopping' AND s.ended_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS has_overdue, CASE WHEN ((SELECT task_limits.queue
            FROM task_limits ORDER BY task_limits.queue LIMIT 1) IS NOT NULL) THEN EXISTS
            (SELECT 1 FROM task_limits WHERE task_limits.queue = ANY (ARRAY(SELECT CAST(value
            AS TEXT) COLLATE "C" AS value FROM json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS list)))
            ELSE false END AS is_limited), line(ctid, available_at, number, place) AS (SELECT NULL::tid AS ctid,
            '-Infinity'::float8 AS available_at, 0::bigint - 1 AS number, CAST(in_limit::INTEGER AS BIGINT) AS place
            UNION ALL SELECT round.ctid AS ctid, round.available_at AS available_at, round.number AS number,
            round.anon_2 AS anon_2 FROM line JOIN LATERAL (SELECT each.ctid AS ctid, each.available_at AS available_at,
            each.number AS number, row_number() OVER (ORDER BY each.available_at, each.number) AS anon_2 FROM queues
            JOIN LATERAL (SELECT ctid, t.available_at AS available_at, t.number AS number FROM tasks AS t
            WHERE t.state = 'pending' AND t.queue = queues.queue AND t.priority = (SELECT ready.priority FROM ready
            WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_3 FROM
            checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (in_with_isolated OR t.isolated_at IS NULL) AND (t.available_at, t.number) > (line.available_at,
            line.number) ORDER BY t.available_at, t.number LIMIT in_limit::INTEGER) AS each ON true ORDER BY
            each.available_at, each.number LIMIT in_limit::INTEGER) AS round ON true WHERE line.place =
            in_limit::INTEGER), matches AS MATERIALIZED (SELECT locked.number AS number, locked.queue AS queue,
            locked.priority AS priority, locked.available_at AS available_at, locked.received_at AS received_at,
            locked.deadline AS deadline, locked.fence AS fence, locked.attempts AS attempts, locked.has_default_attempts
            AS has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key, locked.tenant AS tenant,
            m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN (m.details IS NULL OR
            (SELECT task_steps.has_details IS NULL AS anon_1 FROM task_steps WHERE
            task_steps.number = m.number ORDER BY task_steps.step,
            task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS details, inbox.task_id
            AS task_id, inbox.sender AS sender, inbox.message_id AS message_id, m.payload AS
            payload, checkpoints.data AS data, m.root AS root, CASE WHEN (m.root IS NULL) THEN
            locked.budget_usd ELSE (SELECT first_task.budget_usd FROM tasks AS first_task WHERE
            first_task.number = m.root) END AS budget_usd, octet_length(inbox.payload) AS size_bytes,
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS
            next_priority, NULL AS has_overdue, NULL AS is_limited FROM (SELECT first.number AS number, first.queue AS
            queue, first.priority AS priority, first.available_at AS available_at, first.received_at AS received_at,
            first.deadline AS deadline, first.fence AS fence, first.attempts AS attempts, first.has_default_attempts AS
            has_default_attempts, first.max_attempts AS max_attempts, first.key AS key, first.tenant AS tenant,
            first.budget_usd AS budget_usd, first.table_id AS table_id FROM line JOIN LATERAL (SELECT t.number AS
            number, t.queue AS queue, t.priority AS priority, t.available_at AS available_at, t.received_at AS
            received_at, t.deadline AS deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS
            has_default_attempts, t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS
            budget_usd, tableoid AS table_id FROM tasks AS t WHERE line.ctid = ctid AND (t.state ||
            ''::VARCHAR COLLATE "C") = 'pending'::VARCHAR COLLATE "C" AND t.available_at <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND (in_with_isolated OR t.isolated_at IS NULL) FOR NO KEY UPDATE SKIP LOCKED)
            AS first ON true LIMIT in_limit::INTEGER) AS locked JOIN inbox ON inbox.number =
            ANY (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number])
            AND octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER), claim AS (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until
            FROM matches HAVING bool_and(CASE WHEN (matches.number IS NULL) THEN matches.next_priority IS NULL WHEN
            (matches.payload IS NULL) THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) >
            max(matches.now)), claimed AS (UPDATE tasks SET resumes=0, state='running',
            attempts=(tasks.attempts + 1), fence=(tasks.fence + 1), owner=in_by::VARCHAR,
            claimed_at=(SELECT claim.now FROM claim), lease_until=(SELECT claim.lease_until FROM claim) WHERE
            tasks.number = ANY (ARRAY(SELECT matches.number FROM matches)) AND (SELECT claim.lease_until
            FROM claim) IS NOT NULL RETURNING 1) SELECT matches.number, matches.queue, matches.priority,
            matches.available_at, matches.received_at, matches.deadline, matches.fence, matches.attempts,
            matches.has_default_attempts, matches.max_attempts, matches.key, matches.tenant, matches.traceparent,
            matches.title, matches.carried, matches.details, matches.task_id, matches.sender, matches.message_id,
            matches.payload, matches.data, matches.root, matches.budget_usd, matches.size_bytes, matches.now,
            matches.table_id, matches.next_priority, matches.has_overdue, matches.is_limited, (SELECT claim.lease_until
            FROM claim) AS lease_until, (SELECT count(*) AS count_1 FROM claimed) + 0 AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 0 AND (lease_until IS NOT NULL OR (task_count = 0 AND next_priority IS NULL AND NOT has_overdue AND NOT is_limited))) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_many_bookmark_0032(text, text, text, text, double precision, text, boolean, bigint, double precision, text, double precision, bigint, bigint, text, double precision, bigint, text, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_many_bookmark_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_above_since double precision, in_by text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_numbers text, in_overdue_since double precision, in_priority_max bigint, in_priority_min bigint, in_queues text, in_seconds double precision, in_table_id bigint, in_times text, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH RECURSIVE queues AS MATERIALIZED (SELECT names.value AS queue FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS names WHERE CASE WHEN (coalesce((SELECT
            t.number FROM tasks AS t WHERE t.state = 'pending' AND t.queue = names.value AND t.priority =
            in_priority_min::INTEGER AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE
            PRECISION[]) AS anon_3)[(in_priority_min::INTEGER + 1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS
            anon_4)[(in_priority_min::INTEGER + 1)]) ORDER BY t.available_at, t.number LIMIT 1), (SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = names.value AND t.priority >
            in_priority_min::INTEGER AND t.available_at >= in_above_since ORDER BY t.priority, t.available_at DESC LIMIT
            1)) IS NOT NULL) THEN (SELECT pauses.queue FROM pauses WHERE
            pauses.queue = names.value) IS NULL END), ready AS MATERIALIZED (SELECT p.column1 AS priority
            FROM (VALUES (9), (8), (7), (6), (5), (4), (3), (2), (1), (0)) AS p WHERE p.column1 <=
            in_priority_max::INTEGER AND p.column1 >= in_priority_min::INTEGER AND (SELECT 1 FROM queues WHERE (SELECT
            tableoid FROM tasks AS t WHERE t.state = 'pending' AND t.queue = queues.queue AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_5)[(p.column1 +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_6)[(p.column1 + 1)]) ORDER BY t.available_at,
            t.number LIMIT 1) = in_table_id::BIGINT LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT
            t.number FROM tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until <
            t.deadline) THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline
            END >= in_overdue_since ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline
            END LIMIT 1) IS NOT NULL OR (SELECT t.number FROM tasks AS t WHERE (t.state = 'suspended' OR
            t.state = 'asked' OR t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM
            journal AS s WHERE s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS
            has_overdue, CASE WHEN ((SELECT task_limits.queue FROM task_limits ORDER BY
            task_limits.queue LIMIT 1) IS NOT NULL) THEN EXISTS (SELECT 1 FROM task_limits
            WHERE task_limits.queue = ANY (ARRAY(SELECT CAST(value AS TEXT) COLLATE "C" AS value FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS list))) ELSE false END AS is_limited),
            line(ctid, available_at, number, place) AS (SELECT NULL::tid AS ctid, (SELECT CAST(in_times::VARCHAR AS
            DOUBLE PRECISION[]) AS anon_2)[((SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT
            checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) + 1)] AS available_at, (SELECT
            CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_8)[((SELECT ready.priority FROM ready WHERE (SELECT
            (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) +
            1)] - 1 AS number, CAST(in_limit::INTEGER AS BIGINT) AS place UNION ALL SELECT round.ctid AS ctid,
            round.available_at AS available_at, round.number AS number, round.anon_9 AS anon_9 FROM line JOIN LATERAL
            (SELECT each.ctid AS ctid, each.available_at AS available_at, each.number AS number, row_number() OVER
            (ORDER BY each.available_at, each.number) AS anon_9 FROM queues JOIN LATERAL (SELECT ctid, t.available_at AS
            available_at, t.number AS number FROM tasks AS t WHERE t.state = 'pending' AND t.queue =
            queues.queue AND t.priority = (SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT
            checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) AND t.available_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND (in_with_isolated OR t.isolated_at IS NULL) AND
            (t.available_at, t.number) > (line.available_at, line.number) ORDER BY t.available_at, t.number LIMIT
            in_limit::INTEGER) AS each ON true ORDER BY each.available_at, each.number LIMIT in_limit::INTEGER) AS round
            ON true WHERE line.place = in_limit::INTEGER), matches AS MATERIALIZED (SELECT locked.number AS number,
            locked.queue AS queue, locked.priority AS priority, locked.available_at AS available_at, locked.received_at
            AS received_at, locked.deadline AS deadline, locked.fence AS fence, locked.attempts AS attempts,
            locked.has_default_attempts AS has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key,
            locked.tenant AS tenant, m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN
            (m.details IS NULL OR (SELECT task_steps.has_details IS NULL AS anon_1 FROM
            task_steps WHERE task_steps.number = m.number ORDER BY
            task_steps.step, task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS
            details, inbox.task_id AS task_id, inbox.sender AS sender,
            inbox.message_id AS message_id, m.payload AS payload, checkpoints.data AS data,
            m.root AS root, CASE WHEN (m.root IS NULL) THEN locked.budget_usd ELSE (SELECT first_task.budget_usd FROM
            tasks AS first_task WHERE first_task.number = m.root) END AS budget_usd,
            octet_length(inbox.payload) AS size_bytes, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS next_priority, NULL AS has_overdue, NULL AS
            is_limited FROM (SELECT first.number AS number, first.queue AS queue, first.priority AS priority,
            first.available_at AS available_at, first.received_at AS received_at, first.deadline AS deadline,
            first.fence AS fence, first.attempts AS attempts, first.has_default_attempts AS has_default_attempts,
            first.max_attempts AS max_attempts, first.key AS key, first.tenant AS tenant, first.budget_usd AS
            budget_usd, first.table_id AS table_id FROM line JOIN LATERAL (SELECT t.number AS number, t.queue AS queue,
            t.priority AS priority, t.available_at AS available_at, t.received_at AS received_at, t.deadline AS
            deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS has_default_attempts,
            t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS
            table_id FROM tasks AS t WHERE line.ctid = ctid AND (t.state || ''::VARCHAR COLLATE "C") =
            'pending'::VARCHAR COLLATE "C" AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp()))
            AS now) AND (in_with_isolated OR t.isolated_at IS NULL) FOR NO KEY UPDATE SKIP LOCKED) AS first ON true
            LIMIT in_limit::INTEGER) AS locked JOIN inbox ON inbox.number = ANY
            (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number]) AND
            octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER), claim AS (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until
            FROM matches HAVING bool_and(CASE WHEN (matches.number IS NULL) THEN false WHEN (matches.payload IS NULL)
            THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) > max(matches.now)), claimed AS
            (UPDATE tasks SET resumes=0, state='running', attempts=(tasks.attempts + 1),
            fence=(tasks.fence + 1), owner=in_by::VARCHAR, claimed_at=(SELECT claim.now FROM claim),
            lease_until=(SELECT claim.lease_until FROM claim) WHERE tasks.number = ANY (ARRAY(SELECT
            matches.number FROM matches)) AND (SELECT claim.lease_until FROM claim) IS NOT NULL RETURNING 1) SELECT
            matches.number, matches.queue, matches.priority, matches.available_at, matches.received_at,
            matches.deadline, matches.fence, matches.attempts, matches.has_default_attempts, matches.max_attempts,
            matches.key, matches.tenant, matches.traceparent, matches.title, matches.carried, matches.details,
            matches.task_id, matches.sender, matches.message_id, matches.payload, matches.data, matches.root,
            matches.budget_usd, matches.size_bytes, matches.now, matches.table_id, matches.next_priority,
            matches.has_overdue, matches.is_limited, (SELECT claim.lease_until FROM claim) AS lease_until, (SELECT
            count(*) AS count_1 FROM claimed) + 0 AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 0 AND (lease_until IS NOT NULL)) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_many_bookmark_ends_0032(text, text, text, text, double precision, text, bigint, text, boolean, bigint, double precision, text, double precision, bigint, bigint, text, double precision, bigint, text, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_many_bookmark_ends_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_above_since double precision, in_by text, in_count bigint, in_ends text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_numbers text, in_overdue_since double precision, in_priority_max bigint, in_priority_min bigint, in_queues text, in_seconds double precision, in_table_id bigint, in_times text, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH RECURSIVE queues AS MATERIALIZED (SELECT names.value AS queue FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS names WHERE CASE WHEN (coalesce((SELECT
            t.number FROM tasks AS t WHERE t.state = 'pending' AND t.queue = names.value AND t.priority =
            in_priority_min::INTEGER AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE
            PRECISION[]) AS anon_3)[(in_priority_min::INTEGER + 1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS
            anon_4)[(in_priority_min::INTEGER + 1)]) ORDER BY t.available_at, t.number LIMIT 1), (SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = names.value AND t.priority >
            in_priority_min::INTEGER AND t.available_at >= in_above_since ORDER BY t.priority, t.available_at DESC LIMIT
            1)) IS NOT NULL) THEN (SELECT pauses.queue FROM pauses WHERE
            pauses.queue = names.value) IS NULL END), ready AS MATERIALIZED (SELECT p.column1 AS priority
            FROM (VALUES (9), (8), (7), (6), (5), (4), (3), (2), (1), (0)) AS p WHERE p.column1 <=
            in_priority_max::INTEGER AND p.column1 >= in_priority_min::INTEGER AND (SELECT 1 FROM queues WHERE (SELECT
            tableoid FROM tasks AS t WHERE t.state = 'pending' AND t.queue = queues.queue AND t.priority =
            p.column1 AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (t.available_at, t.number) >= ((SELECT CAST(in_times::VARCHAR AS DOUBLE PRECISION[]) AS anon_5)[(p.column1 +
            1)], (SELECT CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_6)[(p.column1 + 1)]) ORDER BY t.available_at,
            t.number LIMIT 1) = in_table_id::BIGINT LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT
            t.number FROM tasks AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until <
            t.deadline) THEN t.lease_until ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline
            END >= in_overdue_since ORDER BY CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline
            END LIMIT 1) IS NOT NULL OR (SELECT t.number FROM tasks AS t WHERE (t.state = 'suspended' OR
            t.state = 'asked' OR t.state = 'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) ORDER BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM
            journal AS s WHERE s.number = -1 AND s.subject = 'stopping' AND s.ended_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS
            has_overdue, CASE WHEN ((SELECT task_limits.queue FROM task_limits ORDER BY
            task_limits.queue LIMIT 1) IS NOT NULL) THEN EXISTS (SELECT 1 FROM task_limits
            WHERE task_limits.queue = ANY (ARRAY(SELECT CAST(value AS TEXT) COLLATE "C" AS value FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS list))) ELSE false END AS is_limited),
            line(ctid, available_at, number, place) AS (SELECT NULL::tid AS ctid, (SELECT CAST(in_times::VARCHAR AS
            DOUBLE PRECISION[]) AS anon_2)[((SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT
            checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) + 1)] AS available_at, (SELECT
            CAST(in_numbers::VARCHAR AS BIGINT[]) AS anon_8)[((SELECT ready.priority FROM ready WHERE (SELECT
            (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) +
            1)] - 1 AS number, CAST(in_limit::INTEGER AS BIGINT) AS place UNION ALL SELECT round.ctid AS ctid,
            round.available_at AS available_at, round.number AS number, round.anon_9 AS anon_9 FROM line JOIN LATERAL
            (SELECT each.ctid AS ctid, each.available_at AS available_at, each.number AS number, row_number() OVER
            (ORDER BY each.available_at, each.number) AS anon_9 FROM queues JOIN LATERAL (SELECT ctid, t.available_at AS
            available_at, t.number AS number FROM tasks AS t WHERE t.state = 'pending' AND t.queue =
            queues.queue AND t.priority = (SELECT ready.priority FROM ready WHERE (SELECT (in_even_if_overdue OR NOT
            checks.has_overdue) AND NOT checks.is_limited AS anon_7 FROM checks) LIMIT 1) AND t.available_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND (in_with_isolated OR t.isolated_at IS NULL) AND
            (t.available_at, t.number) > (line.available_at, line.number) ORDER BY t.available_at, t.number LIMIT
            in_limit::INTEGER) AS each ON true ORDER BY each.available_at, each.number LIMIT in_limit::INTEGER) AS round
            ON true WHERE line.place = in_limit::INTEGER), clock AS MATERIALIZED (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now), ends AS MATERIALIZED (SELECT anon_10.place AS place,
            split_part(anon_10.line, chr(9), 5) AS result, valid.number AS number, valid.reply_to AS reply_to FROM
            string_to_table(in_ends::VARCHAR, chr(10)) WITH ORDINALITY AS anon_10(line, place) JOIN LATERAL (SELECT
            e.number AS number, e.reply_to AS reply_to FROM tasks AS e WHERE e.number = (SELECT
            inbox.number FROM inbox WHERE inbox.task_id =
            split_part(anon_10.line, chr(9), 2)) AND e.owner = split_part(anon_10.line, chr(9), 3) AND e.fence =
            CAST(split_part(anon_10.line, chr(9), 4) AS BIGINT) AND e.lease_until > (SELECT clock.now FROM clock) AND
            e.deadline > (SELECT clock.now FROM clock) AND e.key IS NULL AND e.caller IS NULL FOR NO KEY UPDATE SKIP
            LOCKED) AS valid ON true), matches AS MATERIALIZED (SELECT search.number AS number, search.queue AS queue,
            search.priority AS priority, search.available_at AS available_at, search.received_at AS received_at,
            search.deadline AS deadline, search.fence AS fence, search.attempts AS attempts, search.has_default_attempts
            AS has_default_attempts, search.max_attempts AS max_attempts, search.key AS key, search.tenant AS tenant,
            search.traceparent AS traceparent, search.title AS title, search.carried AS carried, search.details AS
            details, search.task_id AS task_id, search.sender AS sender, search.message_id AS message_id, search.payload
            AS payload, search.data AS data, search.root AS root, search.budget_usd AS budget_usd, search.size_bytes AS
            size_bytes, search.now AS now, search.table_id AS table_id, search.next_priority AS next_priority,
            search.has_overdue AS has_overdue, search.is_limited AS is_limited FROM (SELECT locked.number AS number,
            locked.queue AS queue, locked.priority AS priority, locked.available_at AS available_at, locked.received_at
            AS received_at, locked.deadline AS deadline, locked.fence AS fence, locked.attempts AS attempts,
            locked.has_default_attempts AS has_default_attempts, locked.max_attempts AS max_attempts, locked.key AS key,
            locked.tenant AS tenant, m.traceparent AS traceparent, m.title AS title, m.carried AS carried, CASE WHEN
            (m.details IS NULL OR (SELECT task_steps.has_details IS NULL AS anon_1 FROM
            task_steps WHERE task_steps.number = m.number ORDER BY
            task_steps.step, task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS
            details, inbox.task_id AS task_id, inbox.sender AS sender,
            inbox.message_id AS message_id, m.payload AS payload, checkpoints.data AS data,
            m.root AS root, CASE WHEN (m.root IS NULL) THEN locked.budget_usd ELSE (SELECT first_task.budget_usd FROM
            tasks AS first_task WHERE first_task.number = m.root) END AS budget_usd,
            octet_length(inbox.payload) AS size_bytes, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS next_priority, NULL AS has_overdue, NULL AS
            is_limited FROM (SELECT first.number AS number, first.queue AS queue, first.priority AS priority,
            first.available_at AS available_at, first.received_at AS received_at, first.deadline AS deadline,
            first.fence AS fence, first.attempts AS attempts, first.has_default_attempts AS has_default_attempts,
            first.max_attempts AS max_attempts, first.key AS key, first.tenant AS tenant, first.budget_usd AS
            budget_usd, first.table_id AS table_id FROM line JOIN LATERAL (SELECT t.number AS number, t.queue AS queue,
            t.priority AS priority, t.available_at AS available_at, t.received_at AS received_at, t.deadline AS
            deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS has_default_attempts,
            t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS budget_usd, tableoid AS
            table_id FROM tasks AS t WHERE line.ctid = ctid AND (t.state || ''::VARCHAR COLLATE "C") =
            'pending'::VARCHAR COLLATE "C" AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp()))
            AS now) AND (in_with_isolated OR t.isolated_at IS NULL) FOR NO KEY UPDATE SKIP LOCKED) AS first ON true
            LIMIT in_limit::INTEGER) AS locked JOIN inbox ON inbox.number = ANY
            (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number]) AND
            octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER) AS search WHERE (SELECT count(*) AS count_1 FROM ends) = in_count::INTEGER), claim AS
            (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until FROM matches HAVING
            bool_and(CASE WHEN (matches.number IS NULL) THEN false WHEN (matches.payload IS NULL) THEN false ELSE
            matches.budget_usd IS NULL END) AND min(matches.deadline) > max(matches.now)), claimed AS (UPDATE
            tasks SET resumes=0, state='running', attempts=(tasks.attempts + 1),
            fence=(tasks.fence + 1), owner=in_by::VARCHAR, claimed_at=(SELECT claim.now FROM claim),
            lease_until=(SELECT claim.lease_until FROM claim) WHERE tasks.number = ANY (ARRAY(SELECT
            matches.number FROM matches)) AND (SELECT claim.lease_until FROM claim) IS NOT NULL RETURNING 1), ended AS
            (UPDATE tasks SET state='done', lease_until=NULL, ended_at=(SELECT clock.now FROM clock) WHERE
            tasks.number = ANY (ARRAY(SELECT ends.number FROM ends)) AND (SELECT count(*) AS count_1 FROM
            ends) = in_count::INTEGER RETURNING 1), replies AS (INSERT INTO outbox (number, recipient,
            result, state, available_at, fence) SELECT ends.number AS number, ends.reply_to AS reply_to, ends.result AS
            result, CASE WHEN (ends.reply_to IS NULL) THEN 'kept' ELSE 'pending' END AS anon_11, (SELECT clock.now FROM
            clock) AS anon_12, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_1 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_13 FROM ends WHERE (SELECT
            count(*) AS count_1 FROM ends) = in_count::INTEGER RETURNING 1) SELECT matches.number, matches.queue,
            matches.priority, matches.available_at, matches.received_at, matches.deadline, matches.fence,
            matches.attempts, matches.has_default_attempts, matches.max_attempts, matches.key, matches.tenant,
            matches.traceparent, matches.title, matches.carried, matches.details, matches.task_id, matches.sender,
            matches.message_id, matches.payload, matches.data, matches.root, matches.budget_usd, matches.size_bytes,
            matches.now, matches.table_id, matches.next_priority, matches.has_overdue, matches.is_limited, (SELECT
            claim.lease_until FROM claim) AS lease_until, (SELECT count(*) AS count_2 FROM claimed) + (SELECT count(*)
            AS count_3 FROM ended) + (SELECT count(*) AS count_4 FROM replies) AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 2 AND (lease_until IS NOT NULL)) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_claim_many_ends_0032(text, text, text, text, text, bigint, text, boolean, bigint, double precision, bigint, text, double precision, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_claim_many_ends_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_by text, in_count bigint, in_ends text, in_even_if_overdue boolean, in_limit bigint, in_now double precision, in_priority_max bigint, in_queues text, in_seconds double precision, in_with_isolated boolean) RETURNS TABLE(number bigint, queue text, priority bigint, available_at double precision, received_at double precision, deadline double precision, fence bigint, attempts bigint, has_default_attempts boolean, max_attempts bigint, key text, tenant text, traceparent text, title text, carried text, details text, task_id text, sender text, message_id text, payload text, data text, root bigint, budget_usd double precision, size_bytes bigint, now double precision, table_id bigint, next_priority bigint, has_overdue boolean, is_limited boolean, lease_until double precision, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            number, queue, priority, available_at, received_at, deadline, fence, attempts, has_default_attempts,
            max_attempts, key, tenant, traceparent, title, carried, details, task_id, sender, message_id, payload, data,
            root, budget_usd, size_bytes, now, table_id, next_priority, has_overdue, is_limited, lease_until, written
        IN
            WITH RECURSIVE queues AS MATERIALIZED (SELECT names.value AS queue FROM
            json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS names WHERE CASE WHEN ((SELECT t.number FROM
            tasks AS t WHERE t.state = 'pending' AND t.queue = names.value ORDER BY t.priority,
            t.available_at DESC LIMIT 1) IS NOT NULL) THEN (SELECT pauses.queue FROM pauses
            WHERE pauses.queue = names.value) IS NULL END), ready AS MATERIALIZED (SELECT p.column1 AS
            priority FROM (VALUES (9), (8), (7), (6), (5), (4), (3), (2), (1), (0)) AS p WHERE p.column1 <=
            in_priority_max::INTEGER AND (SELECT 1 FROM queues WHERE (SELECT t.number FROM tasks AS t WHERE
            t.state = 'pending' AND t.queue = queues.queue AND t.priority = p.column1 AND t.available_at <= (SELECT
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY t.available_at, t.number LIMIT 1)
            IS NOT NULL LIMIT 1) IS NOT NULL), checks AS MATERIALIZED (SELECT (SELECT t.number FROM tasks
            AS t WHERE t.state IN ('pending', 'running') AND CASE WHEN (t.lease_until < t.deadline) THEN t.lease_until
            ELSE t.deadline END <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER BY CASE
            WHEN (t.lease_until < t.deadline) THEN t.lease_until ELSE t.deadline END LIMIT 1) IS NOT NULL OR (SELECT
            t.number FROM tasks AS t WHERE (t.state = 'suspended' OR t.state = 'asked' OR t.state =
            'blocked') AND t.deadline <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) ORDER
            BY t.deadline LIMIT 1) IS NOT NULL OR (SELECT s.fence FROM journal AS s WHERE s.number = -1 AND
            s.subject = 'stopping' AND s.ended_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) ORDER BY s.fence LIMIT 1) IS NOT NULL AS has_overdue, CASE WHEN ((SELECT task_limits.queue
            FROM task_limits ORDER BY task_limits.queue LIMIT 1) IS NOT NULL) THEN EXISTS
            (SELECT 1 FROM task_limits WHERE task_limits.queue = ANY (ARRAY(SELECT CAST(value
            AS TEXT) COLLATE "C" AS value FROM json_array_elements_text(CAST(in_queues::VARCHAR AS json)) AS list)))
            ELSE false END AS is_limited), line(ctid, available_at, number, place) AS (SELECT NULL::tid AS ctid,
            '-Infinity'::float8 AS available_at, 0::bigint - 1 AS number, CAST(in_limit::INTEGER AS BIGINT) AS place
            UNION ALL SELECT round.ctid AS ctid, round.available_at AS available_at, round.number AS number,
            round.anon_2 AS anon_2 FROM line JOIN LATERAL (SELECT each.ctid AS ctid, each.available_at AS available_at,
            each.number AS number, row_number() OVER (ORDER BY each.available_at, each.number) AS anon_2 FROM queues
            JOIN LATERAL (SELECT ctid, t.available_at AS available_at, t.number AS number FROM tasks AS t
            WHERE t.state = 'pending' AND t.queue = queues.queue AND t.priority = (SELECT ready.priority FROM ready
            WHERE (SELECT (in_even_if_overdue OR NOT checks.has_overdue) AND NOT checks.is_limited AS anon_3 FROM
            checks) LIMIT 1) AND t.available_at <= (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now) AND
            (in_with_isolated OR t.isolated_at IS NULL) AND (t.available_at, t.number) > (line.available_at,
            line.number) ORDER BY t.available_at, t.number LIMIT in_limit::INTEGER) AS each ON true ORDER BY
            each.available_at, each.number LIMIT in_limit::INTEGER) AS round ON true WHERE line.place =
            in_limit::INTEGER), clock AS MATERIALIZED (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS
            now), ends AS MATERIALIZED (SELECT anon_4.place AS place, split_part(anon_4.line, chr(9), 5) AS result,
            valid.number AS number, valid.reply_to AS reply_to FROM string_to_table(in_ends::VARCHAR, chr(10)) WITH
            ORDINALITY AS anon_4(line, place) JOIN LATERAL (SELECT e.number AS number, e.reply_to AS reply_to FROM
            tasks AS e WHERE e.number = (SELECT inbox.number FROM inbox WHERE
            inbox.task_id = split_part(anon_4.line, chr(9), 2)) AND e.owner = split_part(anon_4.line,
            chr(9), 3) AND e.fence = CAST(split_part(anon_4.line, chr(9), 4) AS BIGINT) AND e.lease_until > (SELECT
            clock.now FROM clock) AND e.deadline > (SELECT clock.now FROM clock) AND e.key IS NULL AND e.caller IS NULL
            FOR NO KEY UPDATE SKIP LOCKED) AS valid ON true), matches AS MATERIALIZED (SELECT search.number AS number,
            search.queue AS queue, search.priority AS priority, search.available_at AS available_at, search.received_at
            AS received_at, search.deadline AS deadline, search.fence AS fence, search.attempts AS attempts,
            search.has_default_attempts AS has_default_attempts, search.max_attempts AS max_attempts, search.key AS key,
            search.tenant AS tenant, search.traceparent AS traceparent, search.title AS title, search.carried AS
            carried, search.details AS details, search.task_id AS task_id, search.sender AS sender, search.message_id AS
            message_id, search.payload AS payload, search.data AS data, search.root AS root, search.budget_usd AS
            budget_usd, search.size_bytes AS size_bytes, search.now AS now, search.table_id AS table_id,
            search.next_priority AS next_priority, search.has_overdue AS has_overdue, search.is_limited AS is_limited
            FROM (SELECT locked.number AS number, locked.queue AS queue, locked.priority AS priority,
            locked.available_at AS available_at, locked.received_at AS received_at, locked.deadline AS deadline,
            locked.fence AS fence, locked.attempts AS attempts, locked.has_default_attempts AS has_default_attempts,
            locked.max_attempts AS max_attempts, locked.key AS key, locked.tenant AS tenant, m.traceparent AS
            traceparent, m.title AS title, m.carried AS carried, CASE WHEN (m.details IS NULL OR (SELECT
            task_steps.has_details IS NULL AS anon_1 FROM task_steps WHERE
            task_steps.number = m.number ORDER BY task_steps.step,
            task_steps.item LIMIT 1)) THEN NULL ELSE m.details END AS details, inbox.task_id
            AS task_id, inbox.sender AS sender, inbox.message_id AS message_id, m.payload AS
            payload, checkpoints.data AS data, m.root AS root, CASE WHEN (m.root IS NULL) THEN
            locked.budget_usd ELSE (SELECT first_task.budget_usd FROM tasks AS first_task WHERE
            first_task.number = m.root) END AS budget_usd, octet_length(inbox.payload) AS size_bytes,
            coalesce(in_now, date_part('epoch', clock_timestamp())) AS now, locked.table_id AS table_id, NULL AS
            next_priority, NULL AS has_overdue, NULL AS is_limited FROM (SELECT first.number AS number, first.queue AS
            queue, first.priority AS priority, first.available_at AS available_at, first.received_at AS received_at,
            first.deadline AS deadline, first.fence AS fence, first.attempts AS attempts, first.has_default_attempts AS
            has_default_attempts, first.max_attempts AS max_attempts, first.key AS key, first.tenant AS tenant,
            first.budget_usd AS budget_usd, first.table_id AS table_id FROM line JOIN LATERAL (SELECT t.number AS
            number, t.queue AS queue, t.priority AS priority, t.available_at AS available_at, t.received_at AS
            received_at, t.deadline AS deadline, t.fence AS fence, t.attempts AS attempts, t.has_default_attempts AS
            has_default_attempts, t.max_attempts AS max_attempts, t.key AS key, t.tenant AS tenant, t.budget_usd AS
            budget_usd, tableoid AS table_id FROM tasks AS t WHERE line.ctid = ctid AND (t.state ||
            ''::VARCHAR COLLATE "C") = 'pending'::VARCHAR COLLATE "C" AND t.available_at <= (SELECT coalesce(in_now,
            date_part('epoch', clock_timestamp())) AS now) AND t.deadline > (SELECT coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now) AND (in_with_isolated OR t.isolated_at IS NULL) FOR NO KEY UPDATE SKIP LOCKED)
            AS first ON true LIMIT in_limit::INTEGER) AS locked JOIN inbox ON inbox.number =
            ANY (ARRAY[locked.number]) LEFT OUTER JOIN inbox AS m ON m.number = ANY (ARRAY[locked.number])
            AND octet_length(inbox.payload) <= 16384 LEFT OUTER JOIN checkpoints ON
            checkpoints.number = ANY (ARRAY[locked.number]) UNION ALL SELECT NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            NULL, NULL, NULL, CASE WHEN NOT checks.is_limited THEN (SELECT ready.priority FROM ready LIMIT 1 OFFSET 1)
            END AS next_priority, checks.has_overdue AS has_overdue, checks.is_limited AS is_limited FROM checks LIMIT
            in_limit::INTEGER) AS search WHERE (SELECT count(*) AS count_1 FROM ends) = in_count::INTEGER), claim AS
            (SELECT max(matches.now) AS now, max(matches.now) + in_seconds AS lease_until FROM matches HAVING
            bool_and(CASE WHEN (matches.number IS NULL) THEN matches.next_priority IS NULL WHEN (matches.payload IS
            NULL) THEN false ELSE matches.budget_usd IS NULL END) AND min(matches.deadline) > max(matches.now)), claimed
            AS (UPDATE tasks SET resumes=0, state='running', attempts=(tasks.attempts + 1),
            fence=(tasks.fence + 1), owner=in_by::VARCHAR, claimed_at=(SELECT claim.now FROM claim),
            lease_until=(SELECT claim.lease_until FROM claim) WHERE tasks.number = ANY (ARRAY(SELECT
            matches.number FROM matches)) AND (SELECT claim.lease_until FROM claim) IS NOT NULL RETURNING 1), ended AS
            (UPDATE tasks SET state='done', lease_until=NULL, ended_at=(SELECT clock.now FROM clock) WHERE
            tasks.number = ANY (ARRAY(SELECT ends.number FROM ends)) AND (SELECT count(*) AS count_1 FROM
            ends) = in_count::INTEGER RETURNING 1), replies AS (INSERT INTO outbox (number, recipient,
            result, state, available_at, fence) SELECT ends.number AS number, ends.reply_to AS reply_to, ends.result AS
            result, CASE WHEN (ends.reply_to IS NULL) THEN 'kept' ELSE 'pending' END AS anon_5, (SELECT clock.now FROM
            clock) AS anon_6, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_1 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_7 FROM ends WHERE (SELECT
            count(*) AS count_1 FROM ends) = in_count::INTEGER RETURNING 1) SELECT matches.number, matches.queue,
            matches.priority, matches.available_at, matches.received_at, matches.deadline, matches.fence,
            matches.attempts, matches.has_default_attempts, matches.max_attempts, matches.key, matches.tenant,
            matches.traceparent, matches.title, matches.carried, matches.details, matches.task_id, matches.sender,
            matches.message_id, matches.payload, matches.data, matches.root, matches.budget_usd, matches.size_bytes,
            matches.now, matches.table_id, matches.next_priority, matches.has_overdue, matches.is_limited, (SELECT
            claim.lease_until FROM claim) AS lease_until, (SELECT count(*) AS count_2 FROM claimed) + (SELECT count(*)
            AS count_3 FROM ended) + (SELECT count(*) AS count_4 FROM replies) AS written FROM matches
        LOOP
            IF number IS NOT NULL THEN
                -- The cast fails if a payload is corrupt.
                task_count := task_count + CAST(CAST(payload AS json) IS NOT NULL AS integer);
            END IF;
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = task_count + 2 AND (lease_until IS NOT NULL OR (task_count = 0 AND next_priority IS NULL AND NOT has_overdue AND NOT is_limited))) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_finish_0032(text, text, text, text, text, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_finish_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_ends text, in_now double precision) RETURNS TABLE(places text, written bigint, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        FOR
            places, written
        IN
            WITH clock AS MATERIALIZED (SELECT coalesce(in_now, date_part('epoch', clock_timestamp())) AS now), ends AS
            MATERIALIZED (SELECT anon_1.place AS place, split_part(anon_1.line, chr(9), 5) AS result, valid.number AS
            number, valid.reply_to AS reply_to FROM string_to_table(in_ends::VARCHAR, chr(10)) WITH ORDINALITY AS
            anon_1(line, place) JOIN LATERAL (SELECT e.number AS number, e.reply_to AS reply_to FROM tasks
            AS e WHERE e.number = (SELECT inbox.number FROM inbox WHERE
            inbox.task_id = split_part(anon_1.line, chr(9), 2)) AND e.owner = split_part(anon_1.line,
            chr(9), 3) AND e.fence = CAST(split_part(anon_1.line, chr(9), 4) AS BIGINT) AND e.lease_until > (SELECT
            clock.now FROM clock) AND e.deadline > (SELECT clock.now FROM clock) AND e.key IS NULL AND e.caller IS NULL
            FOR NO KEY UPDATE SKIP LOCKED) AS valid ON true), ended AS (UPDATE tasks SET state='done',
            lease_until=NULL, ended_at=(SELECT clock.now FROM clock) WHERE tasks.number = ANY (ARRAY(SELECT
            ends.number FROM ends)) RETURNING 1), replies AS (INSERT INTO outbox (number, recipient,
            result, state, available_at, fence) SELECT ends.number AS number, ends.reply_to AS reply_to, ends.result AS
            result, CASE WHEN (ends.reply_to IS NULL) THEN 'kept' ELSE 'pending' END AS anon_2, (SELECT clock.now FROM
            clock) AS anon_3, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_1 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_4 FROM ends RETURNING 1) SELECT
            string_agg(CAST(ends.place AS TEXT), ' ') AS places, (SELECT count(*) AS count_1 FROM ended) + (SELECT
            count(*) AS count_2 FROM replies) AS written FROM ends
        LOOP
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (written = 2) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_send_0032(text, text, text, text, double precision, double precision, double precision, text, text, text, boolean, bigint, double precision, text, bigint, text, bigint, text, bigint, text, text, bigint, double precision, text, text, text, text, text, double precision, double precision, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_send_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_delay double precision, in_expires_in double precision, in_new_budget_usd double precision, in_new_carried text, in_new_details text, in_new_fingerprint text, in_new_has_default_attempts boolean, in_new_hops bigint, in_new_keep double precision, in_new_key text, in_new_max_attempts bigint, in_new_message_id text, in_new_parent bigint, in_new_payload text, in_new_priority bigint, in_new_queue text, in_new_reply_to text, in_new_root bigint, in_new_seen_available_at double precision, in_new_sender text, in_new_task_id text, in_new_tenant text, in_new_title text, in_new_traceparent text, in_now double precision, in_run_at double precision, in_until double precision) RETURNS TABLE(number bigint, now double precision, has_task boolean, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        IF NOT (
            SELECT (in_new_seen_available_at IS NOT NULL) = (in_new_tenant::VARCHAR COLLATE "C" IS NOT NULL OR (EXISTS
            (SELECT * FROM task_limits WHERE task_limits.queue = in_new_queue::VARCHAR COLLATE
            "C" AND task_limits.per_tenant IS NOT NULL))) AND NOT (EXISTS (SELECT * FROM
            task_backlog_limits WHERE task_backlog_limits.queue = in_new_queue::VARCHAR
            COLLATE "C")) AS anon_1
        ) THEN
            RAISE 'The function may not run.';
        END IF;
        FOR
            number, now, has_task
        IN
            WITH message AS (INSERT INTO inbox (task_id, sender, message_id, fingerprint, payload, hops,
            parent, root, traceparent, title, carried, details) VALUES (in_new_task_id::VARCHAR COLLATE "C",
            in_new_sender::VARCHAR COLLATE "C", in_new_message_id::VARCHAR COLLATE "C", in_new_fingerprint::VARCHAR
            COLLATE "C", in_new_payload::VARCHAR, in_new_hops::INTEGER, in_new_parent::BIGINT, in_new_root::BIGINT,
            in_new_traceparent::VARCHAR, in_new_title::VARCHAR, in_new_carried::VARCHAR, in_new_details::VARCHAR) ON
            CONFLICT (task_id) DO NOTHING RETURNING inbox.number, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now), task AS (INSERT INTO tasks (queue, reply_to, has_default_attempts,
            priority, max_attempts, key, tenant, budget_usd, keep, seen_available_at, number, state, received_at,
            available_at, deadline, fence) SELECT in_new_queue::VARCHAR COLLATE "C" AS anon_1, in_new_reply_to::VARCHAR
            COLLATE "C" AS anon_2, in_new_has_default_attempts AS anon_3, in_new_priority::INTEGER AS anon_4,
            in_new_max_attempts::INTEGER AS anon_5, in_new_key::VARCHAR COLLATE "C" AS anon_6, in_new_tenant::VARCHAR
            COLLATE "C" AS anon_7, in_new_budget_usd AS anon_8, in_new_keep AS anon_9, in_new_seen_available_at AS
            anon_10, message.number AS number, 'pending', message.now AS now, greatest(message.now + in_delay,
            in_run_at) AS greatest_1, coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) AS
            coalesce_1, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_2 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_11 FROM message WHERE
            coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) > greatest(message.now +
            in_delay, in_run_at) AND (SELECT "old".number FROM inbox AS "old" WHERE "old".task_id =
            in_new_task_id::VARCHAR COLLATE "C") IS NULL RETURNING 1) SELECT message.number, message.now, EXISTS (SELECT
            * FROM task) AS has_task FROM message
        LOOP
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (has_task) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_send_keep_0032(text, text, text, text, double precision, double precision, boolean, double precision, text, text, text, boolean, bigint, double precision, text, bigint, text, bigint, text, bigint, text, text, bigint, double precision, text, text, text, text, text, double precision, double precision, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_send_keep_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_delay double precision, in_expires_in double precision, in_has_own_id boolean, in_new_budget_usd double precision, in_new_carried text, in_new_details text, in_new_fingerprint text, in_new_has_default_attempts boolean, in_new_hops bigint, in_new_keep double precision, in_new_key text, in_new_max_attempts bigint, in_new_message_id text, in_new_parent bigint, in_new_payload text, in_new_priority bigint, in_new_queue text, in_new_reply_to text, in_new_root bigint, in_new_seen_available_at double precision, in_new_sender text, in_new_task_id text, in_new_tenant text, in_new_title text, in_new_traceparent text, in_now double precision, in_run_at double precision, in_until double precision) RETURNS TABLE(number bigint, now double precision, has_task boolean, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        IF NOT (
            SELECT (in_new_seen_available_at IS NOT NULL) = (in_new_tenant::VARCHAR COLLATE "C" IS NOT NULL OR (EXISTS
            (SELECT * FROM task_limits WHERE task_limits.queue = in_new_queue::VARCHAR COLLATE
            "C" AND task_limits.per_tenant IS NOT NULL))) AND NOT (EXISTS (SELECT * FROM
            task_backlog_limits WHERE task_backlog_limits.queue = in_new_queue::VARCHAR
            COLLATE "C")) AS anon_1
        ) THEN
            RAISE 'The function may not run.';
        END IF;
        FOR
            number, now, has_task
        IN
            WITH message AS (INSERT INTO inbox (task_id, sender, message_id, fingerprint, payload, hops,
            parent, root, traceparent, title, carried, details) VALUES (in_new_task_id::VARCHAR COLLATE "C",
            in_new_sender::VARCHAR COLLATE "C", in_new_message_id::VARCHAR COLLATE "C", in_new_fingerprint::VARCHAR
            COLLATE "C", in_new_payload::VARCHAR, in_new_hops::INTEGER, in_new_parent::BIGINT, in_new_root::BIGINT,
            in_new_traceparent::VARCHAR, in_new_title::VARCHAR, in_new_carried::VARCHAR, in_new_details::VARCHAR) ON
            CONFLICT (task_id) DO NOTHING RETURNING inbox.number, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now), task AS (INSERT INTO tasks (queue, reply_to, has_default_attempts,
            priority, max_attempts, key, tenant, budget_usd, keep, seen_available_at, number, state, received_at,
            available_at, deadline, fence) SELECT in_new_queue::VARCHAR COLLATE "C" AS anon_4, in_new_reply_to::VARCHAR
            COLLATE "C" AS anon_5, in_new_has_default_attempts AS anon_6, in_new_priority::INTEGER AS anon_7,
            in_new_max_attempts::INTEGER AS anon_8, in_new_key::VARCHAR COLLATE "C" AS anon_9, in_new_tenant::VARCHAR
            COLLATE "C" AS anon_10, in_new_budget_usd AS anon_11, in_new_keep AS anon_12, in_new_seen_available_at AS
            anon_13, message.number AS number, 'pending', message.now AS now, greatest(message.now + in_delay,
            in_run_at) AS greatest_1, coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) AS
            coalesce_1, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_2 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_14 FROM message WHERE
            coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) > greatest(message.now +
            in_delay, in_run_at) AND (SELECT "old".number FROM inbox AS "old" WHERE "old".task_id =
            in_new_task_id::VARCHAR COLLATE "C") IS NULL RETURNING tasks.number,
            tasks.available_at, tasks.keep), deletion AS (INSERT INTO
            task_deletions (number, check_at, has_own_id, is_replaced) SELECT task.number AS number,
            task.available_at + task.keep AS anon_1, in_has_own_id AS anon_2, false AS anon_3 FROM task) SELECT
            message.number, message.now, EXISTS (SELECT * FROM task) AS has_task FROM message
        LOOP
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (has_task) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_send_key_0032(text, text, text, text, double precision, double precision, text, double precision, text, text, text, boolean, bigint, double precision, text, bigint, text, bigint, text, bigint, text, text, bigint, double precision, text, text, text, text, text, double precision, double precision, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_send_key_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_delay double precision, in_expires_in double precision, in_key_name text, in_new_budget_usd double precision, in_new_carried text, in_new_details text, in_new_fingerprint text, in_new_has_default_attempts boolean, in_new_hops bigint, in_new_keep double precision, in_new_key text, in_new_max_attempts bigint, in_new_message_id text, in_new_parent bigint, in_new_payload text, in_new_priority bigint, in_new_queue text, in_new_reply_to text, in_new_root bigint, in_new_seen_available_at double precision, in_new_sender text, in_new_task_id text, in_new_tenant text, in_new_title text, in_new_traceparent text, in_now double precision, in_run_at double precision, in_until double precision) RETURNS TABLE(number bigint, now double precision, has_task boolean, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        IF NOT (
            SELECT (in_new_seen_available_at IS NOT NULL) = (in_new_tenant::VARCHAR COLLATE "C" IS NOT NULL OR (EXISTS
            (SELECT * FROM task_limits WHERE task_limits.queue = in_new_queue::VARCHAR COLLATE
            "C" AND task_limits.per_tenant IS NOT NULL))) AND NOT (EXISTS (SELECT * FROM
            task_backlog_limits WHERE task_backlog_limits.queue = in_new_queue::VARCHAR
            COLLATE "C")) AS anon_1
        ) THEN
            RAISE 'The function may not run.';
        END IF;
            INSERT INTO task_keys (name, queue, key) VALUES (in_key_name::VARCHAR, in_new_queue::VARCHAR
            COLLATE "C", in_new_key::VARCHAR COLLATE "C") ON CONFLICT (name) DO UPDATE SET queue = excluded.queue
            RETURNING task_keys.name, task_keys.queue, task_keys.key,
            task_keys.holder
            INTO locked_row;
        FOR
            number, now, has_task
        IN
            WITH message AS (INSERT INTO inbox (task_id, sender, message_id, fingerprint, payload, hops,
            parent, root, traceparent, title, carried, details) VALUES (in_new_task_id::VARCHAR COLLATE "C",
            in_new_sender::VARCHAR COLLATE "C", in_new_message_id::VARCHAR COLLATE "C", in_new_fingerprint::VARCHAR
            COLLATE "C", in_new_payload::VARCHAR, in_new_hops::INTEGER, in_new_parent::BIGINT, in_new_root::BIGINT,
            in_new_traceparent::VARCHAR, in_new_title::VARCHAR, in_new_carried::VARCHAR, in_new_details::VARCHAR) ON
            CONFLICT (task_id) DO NOTHING RETURNING inbox.number, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now), task AS (INSERT INTO tasks (queue, reply_to, has_default_attempts,
            priority, max_attempts, key, tenant, budget_usd, keep, seen_available_at, number, state, received_at,
            available_at, deadline, key_taken_at, fence) SELECT in_new_queue::VARCHAR COLLATE "C" AS anon_1,
            in_new_reply_to::VARCHAR COLLATE "C" AS anon_2, in_new_has_default_attempts AS anon_3,
            in_new_priority::INTEGER AS anon_4, in_new_max_attempts::INTEGER AS anon_5, in_new_key::VARCHAR COLLATE "C"
            AS anon_6, in_new_tenant::VARCHAR COLLATE "C" AS anon_7, in_new_budget_usd AS anon_8, in_new_keep AS anon_9,
            in_new_seen_available_at AS anon_10, message.number AS number, CASE WHEN ((SELECT
            task_keys.holder FROM task_keys WHERE task_keys.name =
            in_key_name::VARCHAR) IS NULL) THEN 'pending' ELSE 'blocked' END AS anon_11, message.now AS now,
            greatest(message.now + in_delay, in_run_at) AS greatest_1, coalesce(in_until, greatest(message.now +
            in_delay, in_run_at) + in_expires_in) AS coalesce_1, CASE WHEN ((SELECT task_keys.holder FROM
            task_keys WHERE task_keys.name = in_key_name::VARCHAR) IS NULL) THEN message.now
            END AS anon_12, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_2 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_13 FROM message WHERE
            coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) > greatest(message.now +
            in_delay, in_run_at) AND (SELECT "old".number FROM inbox AS "old" WHERE "old".task_id =
            in_new_task_id::VARCHAR COLLATE "C") IS NULL RETURNING tasks.number,
            tasks.available_at, tasks.keep), taken AS (UPDATE task_keys SET
            holder=(SELECT task.number FROM task) WHERE task_keys.name = in_key_name::VARCHAR AND
            task_keys.holder IS NULL) SELECT message.number, message.now, EXISTS (SELECT * FROM task) AS
            has_task FROM message
        LOOP
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (has_task) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


--
-- Name: recovery_send_key_keep_0032(text, text, text, text, double precision, double precision, boolean, text, double precision, text, text, text, boolean, bigint, double precision, text, bigint, text, bigint, text, bigint, text, text, bigint, double precision, text, text, text, text, text, double precision, double precision, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.recovery_send_key_keep_0032(in_schema text, in_checked_path text, in_revision text, in_notice text, in_delay double precision, in_expires_in double precision, in_has_own_id boolean, in_key_name text, in_new_budget_usd double precision, in_new_carried text, in_new_details text, in_new_fingerprint text, in_new_has_default_attempts boolean, in_new_hops bigint, in_new_keep double precision, in_new_key text, in_new_max_attempts bigint, in_new_message_id text, in_new_parent bigint, in_new_payload text, in_new_priority bigint, in_new_queue text, in_new_reply_to text, in_new_root bigint, in_new_seen_available_at double precision, in_new_sender text, in_new_task_id text, in_new_tenant text, in_new_title text, in_new_traceparent text, in_now double precision, in_run_at double precision, in_until double precision) RETURNS TABLE(number bigint, now double precision, has_task boolean, failure text)
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    callers_path text;
    locked_row record;
    task_count bigint := 0;
BEGIN
    -- The caller counts on this notification, even if it has to repeat the call in another way.
    IF in_notice <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_notify('recovery', in_notice);
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' OR current_setting('client_encoding') <> 'UTF8'
        OR CAST(current_setting('extra_float_digits') AS integer) < 1 THEN
        RETURN;
    END IF;
    BEGIN
        IF in_schema IS NOT NULL THEN
            callers_path := current_setting('search_path');
            PERFORM set_config('search_path', quote_ident(in_schema) || ', pg_temp', true);
        ELSIF CAST(current_schemas(false) AS text) <> in_checked_path THEN
            IF (SELECT version_num FROM recovery_version) IS DISTINCT FROM in_revision THEN
                RAISE 'The tables on this search path have to be checked.';
            END IF;
        END IF;
        IF NOT (
            SELECT (in_new_seen_available_at IS NOT NULL) = (in_new_tenant::VARCHAR COLLATE "C" IS NOT NULL OR (EXISTS
            (SELECT * FROM task_limits WHERE task_limits.queue = in_new_queue::VARCHAR COLLATE
            "C" AND task_limits.per_tenant IS NOT NULL))) AND NOT (EXISTS (SELECT * FROM
            task_backlog_limits WHERE task_backlog_limits.queue = in_new_queue::VARCHAR
            COLLATE "C")) AS anon_1
        ) THEN
            RAISE 'The function may not run.';
        END IF;
            INSERT INTO task_keys (name, queue, key) VALUES (in_key_name::VARCHAR, in_new_queue::VARCHAR
            COLLATE "C", in_new_key::VARCHAR COLLATE "C") ON CONFLICT (name) DO UPDATE SET queue = excluded.queue
            RETURNING task_keys.name, task_keys.queue, task_keys.key,
            task_keys.holder
            INTO locked_row;
        FOR
            number, now, has_task
        IN
            WITH message AS (INSERT INTO inbox (task_id, sender, message_id, fingerprint, payload, hops,
            parent, root, traceparent, title, carried, details) VALUES (in_new_task_id::VARCHAR COLLATE "C",
            in_new_sender::VARCHAR COLLATE "C", in_new_message_id::VARCHAR COLLATE "C", in_new_fingerprint::VARCHAR
            COLLATE "C", in_new_payload::VARCHAR, in_new_hops::INTEGER, in_new_parent::BIGINT, in_new_root::BIGINT,
            in_new_traceparent::VARCHAR, in_new_title::VARCHAR, in_new_carried::VARCHAR, in_new_details::VARCHAR) ON
            CONFLICT (task_id) DO NOTHING RETURNING inbox.number, coalesce(in_now, date_part('epoch',
            clock_timestamp())) AS now), task AS (INSERT INTO tasks (queue, reply_to, has_default_attempts,
            priority, max_attempts, key, tenant, budget_usd, keep, seen_available_at, number, state, received_at,
            available_at, deadline, key_taken_at, fence) SELECT in_new_queue::VARCHAR COLLATE "C" AS anon_1,
            in_new_reply_to::VARCHAR COLLATE "C" AS anon_2, in_new_has_default_attempts AS anon_3,
            in_new_priority::INTEGER AS anon_4, in_new_max_attempts::INTEGER AS anon_5, in_new_key::VARCHAR COLLATE "C"
            AS anon_6, in_new_tenant::VARCHAR COLLATE "C" AS anon_7, in_new_budget_usd AS anon_8, in_new_keep AS anon_9,
            in_new_seen_available_at AS anon_10, message.number AS number, CASE WHEN ((SELECT
            task_keys.holder FROM task_keys WHERE task_keys.name =
            in_key_name::VARCHAR) IS NULL) THEN 'pending' ELSE 'blocked' END AS anon_11, message.now AS now,
            greatest(message.now + in_delay, in_run_at) AS greatest_1, coalesce(in_until, greatest(message.now +
            in_delay, in_run_at) + in_expires_in) AS coalesce_1, CASE WHEN ((SELECT task_keys.holder FROM
            task_keys WHERE task_keys.name = in_key_name::VARCHAR) IS NULL) THEN message.now
            END AS anon_12, (SELECT coalesce(max(journal.fence), 0::INTEGER) AS coalesce_2 FROM
            journal WHERE journal.number = 0::BIGINT) AS anon_13 FROM message WHERE
            coalesce(in_until, greatest(message.now + in_delay, in_run_at) + in_expires_in) > greatest(message.now +
            in_delay, in_run_at) AND (SELECT "old".number FROM inbox AS "old" WHERE "old".task_id =
            in_new_task_id::VARCHAR COLLATE "C") IS NULL RETURNING tasks.number,
            tasks.available_at, tasks.keep), taken AS (UPDATE task_keys SET
            holder=(SELECT task.number FROM task) WHERE task_keys.name = in_key_name::VARCHAR AND
            task_keys.holder IS NULL), deletion AS (INSERT INTO task_deletions (number,
            check_at, has_own_id, is_replaced) SELECT task.number AS number, task.available_at + task.keep AS anon_14,
            in_has_own_id AS anon_15, false AS anon_16 FROM task) SELECT message.number, message.now, EXISTS (SELECT *
            FROM task) AS has_task FROM message
        LOOP
            RETURN NEXT;
        END LOOP;
        IF NOT FOUND OR (has_task) IS NOT TRUE THEN
            RAISE 'The call is not complete.';
        END IF;
        IF in_schema IS NOT NULL THEN
            PERFORM set_config('search_path', callers_path, true);
        END IF;
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        failure := SQLSTATE;
        RETURN NEXT;
    END;
END
$$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: checkpoints; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.checkpoints (
    number bigint NOT NULL,
    data text NOT NULL
);


--
-- Name: inbox; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.inbox (
    number bigint NOT NULL,
    task_id text NOT NULL COLLATE pg_catalog."C",
    sender text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    fingerprint text NOT NULL COLLATE pg_catalog."C",
    payload text NOT NULL,
    hops integer NOT NULL,
    parent bigint,
    root bigint,
    traceparent text,
    title text,
    carried text,
    details text
);


--
-- Name: inbox_number_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.inbox_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: inbox_number_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.inbox_number_seq OWNED BY public.inbox.number;


--
-- Name: journal; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.journal (
    number bigint NOT NULL,
    subject text NOT NULL COLLATE pg_catalog."C",
    fence bigint NOT NULL,
    attempt integer NOT NULL,
    owner text NOT NULL COLLATE pg_catalog."C",
    claimed_at double precision NOT NULL,
    ended_at double precision NOT NULL,
    reason text NOT NULL,
    kind text COLLATE pg_catalog."C"
);


--
-- Name: outbox; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.outbox (
    number bigint NOT NULL,
    result text NOT NULL,
    recipient text COLLATE pg_catalog."C",
    failing_since double precision,
    state text NOT NULL COLLATE pg_catalog."C",
    available_at double precision NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    fence bigint NOT NULL,
    owner text COLLATE pg_catalog."C",
    claimed_at double precision,
    lease_until double precision,
    ended_at double precision,
    last_error text,
    CONSTRAINT ck_outbox_ended CHECK (((state = ANY (ARRAY['sent'::text, 'dead'::text])) = (ended_at IS NOT NULL))),
    CONSTRAINT ck_outbox_lease CHECK (((state = 'sending'::text) = (lease_until IS NOT NULL))),
    CONSTRAINT ck_outbox_state CHECK ((state = ANY (ARRAY['pending'::text, 'sending'::text, 'sent'::text, 'dead'::text, 'kept'::text])))
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='5000', vacuum_index_cleanup='on');


--
-- Name: pauses; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.pauses (
    queue text NOT NULL COLLATE pg_catalog."C",
    owner text COLLATE pg_catalog."C",
    reason text,
    paused_at double precision NOT NULL
);


--
-- Name: question_notices; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.question_notices (
    number bigint NOT NULL,
    asked_at double precision NOT NULL,
    recipient text NOT NULL COLLATE pg_catalog."C",
    failing_since double precision,
    state text NOT NULL COLLATE pg_catalog."C",
    available_at double precision NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    fence bigint NOT NULL,
    owner text COLLATE pg_catalog."C",
    claimed_at double precision,
    lease_until double precision,
    ended_at double precision,
    last_error text,
    CONSTRAINT ck_question_notices_ended CHECK (((state = ANY (ARRAY['sent'::text, 'dead'::text, 'dropped'::text])) = (ended_at IS NOT NULL))),
    CONSTRAINT ck_question_notices_lease CHECK (((state = 'sending'::text) = (lease_until IS NOT NULL))),
    CONSTRAINT ck_question_notices_state CHECK ((state = ANY (ARRAY['pending'::text, 'sending'::text, 'sent'::text, 'dead'::text, 'dropped'::text])))
);


--
-- Name: receipts; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.receipts (
    reply_id text NOT NULL COLLATE pg_catalog."C",
    content_hash text NOT NULL COLLATE pg_catalog."C",
    payload text NOT NULL,
    received_at double precision NOT NULL,
    consumers text
);


--
-- Name: recovery_version; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.recovery_version (
    version_num character varying(32) NOT NULL,
    oldest_usable character varying(32) DEFAULT '0003'::character varying NOT NULL
);


--
-- Name: recovery_webhook_digests; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.recovery_webhook_digests (
    number bigint NOT NULL,
    digest text NOT NULL COLLATE pg_catalog."C",
    task_id text NOT NULL COLLATE pg_catalog."C"
);


--
-- Name: recovery_webhook_refusals; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.recovery_webhook_refusals (
    name text NOT NULL COLLATE pg_catalog."C",
    delivery_id text NOT NULL COLLATE pg_catalog."C",
    reason text NOT NULL,
    refused_at double precision NOT NULL
);


--
-- Name: recovery_webhooks; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.recovery_webhooks (
    name text NOT NULL COLLATE pg_catalog."C",
    secret text NOT NULL,
    options text NOT NULL,
    rate_used double precision,
    rate_used_at double precision
);


--
-- Name: task_backlog_limits; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_backlog_limits (
    queue text NOT NULL COLLATE pg_catalog."C",
    tasks_max integer NOT NULL
);


--
-- Name: task_costs; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_costs (
    root bigint NOT NULL,
    run text NOT NULL COLLATE pg_catalog."C",
    number bigint NOT NULL,
    task_id text NOT NULL COLLATE pg_catalog."C",
    usd double precision
);


--
-- Name: task_deleted_runs; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_deleted_runs (
    queue text NOT NULL COLLATE pg_catalog."C",
    minute_at double precision NOT NULL,
    function text NOT NULL COLLATE pg_catalog."C",
    wait_minutes integer NOT NULL,
    number bigint NOT NULL,
    run_count integer NOT NULL,
    median_seconds double precision NOT NULL,
    longest_seconds double precision NOT NULL
);


--
-- Name: task_deletions; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_deletions (
    number bigint NOT NULL,
    check_at double precision NOT NULL,
    has_own_id boolean NOT NULL,
    is_replaced boolean NOT NULL
);


--
-- Name: task_event_waits; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_event_waits (
    event_id text NOT NULL COLLATE pg_catalog."C",
    task_id text NOT NULL COLLATE pg_catalog."C",
    number bigint NOT NULL
);


--
-- Name: task_excerpts; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_excerpts (
    number bigint NOT NULL,
    part text NOT NULL COLLATE pg_catalog."C",
    received_at double precision NOT NULL,
    size_bytes integer NOT NULL,
    hops integer,
    parent bigint,
    root bigint,
    traceparent text,
    title text,
    carried text,
    excerpt text NOT NULL
);


--
-- Name: task_keys; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_keys (
    name text NOT NULL COLLATE pg_catalog."C",
    queue text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    holder bigint
);


--
-- Name: task_limits; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_limits (
    queue text NOT NULL COLLATE pg_catalog."C",
    rate text,
    running_max integer,
    fair boolean,
    next_at double precision,
    held_until double precision,
    hold_reason text,
    per_tenant integer,
    last_turns text
);


--
-- Name: task_logs; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_logs (
    number bigint NOT NULL,
    fence bigint NOT NULL,
    progress text,
    fraction double precision,
    output text NOT NULL,
    characters bigint NOT NULL,
    attempt_characters bigint NOT NULL,
    reported_at double precision NOT NULL
);


--
-- Name: task_schedule_states; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_schedule_states (
    name text NOT NULL COLLATE pg_catalog."C",
    paused text,
    last_at double precision,
    last_task_id text COLLATE pg_catalog."C",
    renamed_to text COLLATE pg_catalog."C"
);


--
-- Name: task_schedules; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_schedules (
    name text NOT NULL COLLATE pg_catalog."C",
    cron text NOT NULL,
    zone text NOT NULL,
    missed text NOT NULL COLLATE pg_catalog."C",
    overlap boolean NOT NULL,
    sender text NOT NULL COLLATE pg_catalog."C",
    queue text NOT NULL COLLATE pg_catalog."C",
    reply_to text COLLATE pg_catalog."C",
    options text NOT NULL,
    paused text,
    next_at double precision NOT NULL,
    last_at double precision,
    last_task_id text COLLATE pg_catalog."C",
    skipped bigint NOT NULL,
    skips text NOT NULL,
    error text,
    payload text NOT NULL,
    title text,
    declared_at double precision,
    keep double precision,
    interval_next_at double precision,
    tenant text COLLATE pg_catalog."C",
    details text
);


--
-- Name: task_slots; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_slots (
    queue text NOT NULL COLLATE pg_catalog."C",
    number bigint NOT NULL
);


--
-- Name: task_steps; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_steps (
    number bigint NOT NULL,
    step integer NOT NULL,
    item integer NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    content text NOT NULL COLLATE pg_catalog."C",
    called text COLLATE pg_catalog."C",
    value text,
    name text COLLATE pg_catalog."C",
    arguments text COLLATE pg_catalog."C",
    taken_at double precision,
    is_cleanup boolean,
    forgotten_cleanups text,
    has_details boolean
);


--
-- Name: task_tenant_pauses; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.task_tenant_pauses (
    queue text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    ends_at double precision,
    owner text COLLATE pg_catalog."C",
    reason text
);


--
-- Name: tasks; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.tasks (
    number bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    priority integer NOT NULL,
    max_attempts integer NOT NULL,
    received_at double precision NOT NULL,
    deadline double precision NOT NULL,
    reply_to text COLLATE pg_catalog."C",
    resumes integer DEFAULT 0 NOT NULL,
    state text NOT NULL COLLATE pg_catalog."C",
    available_at double precision NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    fence bigint NOT NULL,
    owner text COLLATE pg_catalog."C",
    claimed_at double precision,
    lease_until double precision,
    ended_at double precision,
    last_error text,
    isolated_at double precision,
    caller bigint,
    key text COLLATE pg_catalog."C",
    key_taken_at double precision,
    budget_usd double precision,
    has_default_attempts boolean,
    burst_at double precision,
    keep double precision,
    first_due_at double precision,
    tenant text COLLATE pg_catalog."C",
    seen_available_at double precision,
    chunks bigint,
    CONSTRAINT ck_tasks_attempts CHECK ((attempts <= max_attempts)),
    CONSTRAINT ck_tasks_ended CHECK (((state = ANY (ARRAY['done'::text, 'failed'::text, 'cancelled'::text, 'expired'::text, 'hop_limit'::text])) = (ended_at IS NOT NULL))),
    CONSTRAINT ck_tasks_lease CHECK (((state = 'running'::text) = (lease_until IS NOT NULL))),
    CONSTRAINT ck_tasks_state CHECK ((state = ANY (ARRAY['pending'::text, 'running'::text, 'suspended'::text, 'asked'::text, 'blocked'::text, 'done'::text, 'failed'::text, 'cancelled'::text, 'expired'::text, 'hop_limit'::text])))
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='5000', vacuum_index_cleanup='on');


--
-- Name: tokens; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.tokens (
    token_hash text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    rights text NOT NULL,
    created_at double precision NOT NULL,
    expires_at double precision,
    rate_used double precision,
    rate_used_at double precision
);


--
-- Name: workers; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.workers (
    owner text NOT NULL COLLATE pg_catalog."C",
    queues text NOT NULL,
    seen_at double precision NOT NULL,
    pauses text,
    limits_seen_at double precision,
    slots text
);


--
-- Name: inbox number; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.inbox ALTER COLUMN number SET DEFAULT nextval('public.inbox_number_seq'::regclass);


--
-- Data for Name: checkpoints; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.checkpoints (number, data) FROM stdin;
8	{"step":2}
39	{"recovery:position":{"chunks":2,"arguments":{"page":3},"fence":2,"details":{}}}
\.


--
-- Data for Name: inbox; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.inbox (number, task_id, sender, message_id, fingerprint, payload, hops, parent, root, traceparent, title, carried, details) FROM stdin;
1	a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f	agent-a	done	v1:995a07d46f5f74d86ba6926fa01ed3e5a2473156012734540bc07e5c9d3d6ef9	{"numbers":[2,3]}	0	\N	\N	\N	\N	\N	\N
2	125280e7e692d11bcd82336d821926eac08cbf6a123f5d81acfc707d315b7993	agent-a	refused	v1:d1d244929f71c22bde622e9d7abe7511e81a13f83f73cce214a4bc8cbf3bbb7b	{}	0	\N	\N	\N	\N	\N	\N
3	00077df8561bfb225ce65ea0dd787a468dc487056a0d200b3e120e60be506fa3	agent-a	failed	v1:a57b90229e52c0c29e5fd914326456028fca1bb457374ed5bb6cb6a9727ff8ef	{"n":1e+16}	0	\N	\N	\N	\N	\N	\N
4	5e3843b2b41d6bb544ec11d0ef63e75b8789528bc0f3c8652c0c07ad40f13144	agent-é	cancelled	v1:290cf6622799e33329f8bfd8c72815cb0c6e01f3071621308d3ee7a1872c1196	{"n":-0.0}	0	\N	\N	\N	\N	\N	\N
5	5fe2a322046a334e38fde8ffcfb0df78cd3123bdf9114e5b907b7dda3201e4cc	agent-a	expired	v1:a77563dcf1cb971abf2f89f857e91eb2918993db4b9ff4024d89fcc41e1c583d	{}	0	\N	\N	\N	\N	\N	\N
6	746290dbbf0aca5522deec556ae27a6dbce4cedd4d812301e42ec22c32523c43	agent-a	too many hops	v1:38c8f1a27c592d3b2ee1d6bc3fd29b9a1cf91d5a313520934613f5d263abb1b0	{}	1000000	\N	\N	\N	\N	\N	\N
7	5d41c7168b1d93ac08c4406f7709ab43d557f5d791be09e848e017863f8228aa	agent-a	later	v1:0e34d83198b70241c266e465479210cf0d3199f3f2837a1f1d1e628e676af521	{"again":true}	0	\N	\N	\N	\N	\N	\N
8	00179e4d2e52ccfda172776a48f0b4f768d4c8ae75f315e3c4c92882fcc71e0b	agent-a	running	v1:313aa846a286970bd84da2fad8ee25893560e8b17eba5259b7de34d1b83ebc4e	{"list":[null,true,{"a":"b"}]}	0	\N	\N	\N	\N	\N	\N
9	7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b	agent-a	waiting	v1:023a0427b5a1038eaa46111cf281ea26df5d1cc0e4b17b9ed5f399f784e65d7b	{"k":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}	0	\N	\N	\N	\N	\N	\N
10	9f75253dde7f2e08db50ad17fdff9b133d44cf720b8962c00699812e867ddcc9	agent-a	last	v1:df421b676d56b65b576a82eb0378f139d3f7d7fcf2602025e2ee93db66f59dfc	{}	0	\N	\N	\N	\N	\N	\N
11	a76943295ee9cb789af1c30831c5e7fff530b5e6eec6a313d7fcecce1259470a	agent-a	parent	v1:7052e7bb12331347b305325d74af290d7f626da3529341073b155d1ae70b7cad	{}	0	\N	\N	\N	\N	\N	\N
12	c1536ecbd836fc0f0b4b9299344414ef8a20136f98ddd97e4d611ff435bd1c61	agent-a	recovery:then:7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b:0	v1:83dc0b012bc27598f912b9643745eb00dfd0e2b6617d52c7b38a06070695f56e	{"part":1}	1	9	9	\N	\N	\N	\N
13	492c20d1ab7a9d454b51907236148f22c7a32a628fdceca1568574cd5132ec6d	agent-a	recovery:then:7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b:1	v1:772297c333c4fb28b28a44301646d5c29055860d3466a81df097cbbe79aed0b2	{"part":2}	1	9	9	\N	\N	\N	\N
14	b9d577d9df4e5f808eaf7c798c9f1ac46346c4f5a7afd7371fe4e3acb4717238	agent-a	recovery:retry:00077df8561bfb225ce65ea0dd787a468dc487056a0d200b3e120e60be506fa3:failed	v1:9e9cf234648d120f806c2c9f3fadc2ffdfd871deb96033c9e5d139857b2960f5	{"n":1e+16}	0	\N	3	\N	\N	\N	\N
15	75ae39720b6f5a0674a55af858046e87bbd014855ef51d2e0538196220c7e4f5	agent-a	request	v1:4e332b0aa7cfd2b4f09c841cd48426f5f4b2451c2d40a4395702ed3b3b2d215d	{}	0	\N	\N	\N	\N	\N	\N
16	a8035bad3eb872abc7f0a2ac49b6e2660dc3ec7eb1724bd5d2b84d70121e92af	agent-a	recovery:call:75ae39720b6f5a0674a55af858046e87bbd014855ef51d2e0538196220c7e4f5:2:0	v1:026c022acf31fde2d563757da4b1d9a90f6574a216528fc066a7e03c0352a28b	{"name":"a"}	1	15	15	\N	\N	\N	\N
17	1a7b7d1d0c6a815dfde525728aa82430ed5d84f7a16624026370247eeecc9ffc	agent-a	recovery:call:75ae39720b6f5a0674a55af858046e87bbd014855ef51d2e0538196220c7e4f5:2:1	v1:4f16d38e172b9e256c66ec8215b0b7ef32d4e7c9bf093f0b1f3d7a62b8dfdfeb	{"name":"b"}	1	15	15	\N	\N	\N	\N
18	f2b87a76d5e5fc856d206091d616f6846e3f8a2a335d3de62ea7321bca27d60e	agent-a	recovery:call:75ae39720b6f5a0674a55af858046e87bbd014855ef51d2e0538196220c7e4f5:3:0	v1:3efd94aba30293275f317ba2739d53c20a36215deb6fbb90b4b3cc1dd63d23ca	{"question":"Publish?","choices":["yes","no"]}	1	15	15	\N	\N	\N	{}
19	77d8e97be874f4b6775b12a82314178d1f19f257a504c107c080f9cb6ae82c4c	agent-a	keyed-1	v1:16b5d05eb3149f2c5f0f5a51eda21d8415f04ae43f44adb3654451286f4fb2f5	{"n":1}	0	\N	\N	\N	\N	\N	\N
20	72a4819a7323ba7cb53c4131b0e3295b1f2d1076926fe5f820291d2ecdec8368	agent-a	keyed-2	v1:7783734ff89fef1b32577e26a7add6abdaea94999991f5cb2edf051e32a6fccc	{"n":2}	0	\N	\N	\N	\N	\N	\N
21	7b829874193c24db1affc7a1252ee7e9d64ff33f6dbb09026b4e01aa3170d6c4	agent-a	post	v1:397bbefc437eae2f0eeaf74367f5563666217af4edd592ebf9206640db75eecb	{"recovery:function":"write","topic":"tea"}	0	\N	\N	\N	A post	\N	\N
22	aed82a6e795b713eccc694baf87786935bbe772b4f131932d7ca94ae2e44a00b	agent-a	recovery:call:7b829874193c24db1affc7a1252ee7e9d64ff33f6dbb09026b4e01aa3170d6c4:named-a5d47a4311d759db69e576d9eedd6a02:0	v1:835fb2593d4f04ca6c4ddb80d2cf5d146be96feb122a87247183d90590f6f4c5	{"recovery:function":"publish","text":"about tea"}	1	21	21	\N	\N	\N	\N
23	94f143c3720571bc44edbdcf0a874b2c8f8ede8ecd3c97d98bd61feb99a8886e	agent-a	recovery:call:aed82a6e795b713eccc694baf87786935bbe772b4f131932d7ca94ae2e44a00b:approval-1:0	v1:2f5836e5c8d7e8520ef3ecb626ca470d3277371f9a1c5cd4c03bbaa0ad40d1f3	{"question":"May this task run in 'publish'?\\nsender: 'agent-a'\\nmax_attempts: 10 (one yes allows up to 10 attempts)\\npayload: {\\n  \\"recovery:function\\": \\"publish\\",\\n  \\"text\\": \\"about tea\\"\\n}","choices":["yes","no"]}	2	22	21	\N	May this task run in 'publish'?	\N	{}
24	bf8cf89ddbdeb75f33bcd14d3a04c98483d42ecdb4f5f6542340bae5edd6207d	agent-a	order-7	v1:5313f185df65590dda9b34e55bfbd5200b8fb70f87c8771fbfc83d2f8b1246f0	{"order":7,"recovery:function":"ship"}	0	\N	\N	\N	\N	\N	\N
25	e9ee38fe3913f7a0a8ad99e7b23c93830d98c1629165a8ce0482ce3b09aa9b8c	agent-a	recovery:call:bf8cf89ddbdeb75f33bcd14d3a04c98483d42ecdb4f5f6542340bae5edd6207d:1:0	v1:e290f5b2e047cfde6e1566590bfd8ffa6ed5ad63b3d4b9e02d787fffc7582720	{"recovery:events":["paid:7"],"sender":"agent-a"}	1	24	24	\N	wait for paid:7 from agent-a	\N	\N
26	7ea4b59d7fd00c6f9577a6984432a42598622b8c2232a2a1674ba9f10ff9385b	agent-a	recovery:event:9bb6d81e4011fa06253403605266e57731ea200f5177b3ab0c55989e4319c23f	v1:db0eb629c815ecc0791fc0dbc1b1014ef430276eff688d87238ad015d2a6fe70	{"cents":800}	0	\N	\N	\N	paid:8	\N	\N
27	9fbc7440dc429b8594e53c83ace360eddbd842a5347e7251f0dceef0c07e0dec	agent-a	capped-1	v1:65e48f353380531cb412877f77d1427a5a83af89ce79f3c1baa01a28bc540cb2	{"n":1}	0	\N	\N	\N	\N	\N	\N
28	4c56b3152319a17e35d0294ed03ce854810025009c8c43497555eb88afdedde8	agent-a	edit-1	v1:2fc6e79603be742f8ea8f2033e4aa0417470eb63bbb7ebb7832a5f56384bbf41	{"n":1}	0	\N	\N	\N	\N	\N	\N
29	7c9324c2c914184cababc26ad5af9abf3799d8488f033277531bf273da07a13c	agent-a	capped-2	v1:d1fb612c43c4cec2c8bc75eeef16f184edd5944fb7fa9e1cade9674d4720d3d3	{"n":2}	0	\N	\N	\N	\N	\N	\N
30	472788fbb02d79ff9f0723ab27160fad0d86cfe335095eef5beca16cae8a3192	agent-a	edit-2	v1:d136dbbe1d9ecd92a2c5b77dce985b345f8f6af5e0c8a314f17fdc6bbb0c3e3f	{"n":2}	0	\N	\N	\N	\N	\N	\N
31	0b79fba5c33b2c312a3fc3289205f5dbad58b948c67e8dae314c501fc474655f	agent-a	divide	v1:169dfc1af0684d9132353074715e1f9fc90d0a70db8000bd6e75b272a5da4009	{"by":0,"recovery:function":"divide","total":7}	0	\N	\N	\N	\N	\N	\N
32	320abf7bad7b721cb2a131d37d23055cf2b8d0a150c23b6864c692a043532a02	agent-a	02cd191d73aad68247c07999	v1:d9a63d3693c266ef1788f3bfa54118b748a7a38d87b1fc09160835615a48d059	{"recovery:function":"whose"}	0	\N	\N	\N	\N	{"request_id":"r-7"}	\N
33	b73392b366207d72d4189683b10081cd35f76a54e10c9de62c79caf9bc51dd39	agent-a	only-one	v1:f86ba5062f29e2495d5d01ef044e8d9572b8026cb89e4fff40b3ad55217989d4	{}	0	\N	\N	\N	\N	\N	\N
34	864f6823fbc5d4327c53a5feb4c993e72a398346912677bd580b29b9539c109f	agent-a	5da21533d278f6c29c9f6c22	v1:eb9f299ee0687b5bb4ab468ffea1e84c2104c0bf24a5f4034da9b10e6c08eb45	{"number":7,"recovery:function":"export"}	0	\N	\N	\N	\N	\N	\N
35	1e645b44a17a8941d082b466dde920a34459adfbaeb238792204ee4dff6a2eb7	agent-a	32d62912327070e9b0ad1bd8	v1:06c0426bf781d8583f7099c29b80080fbe30b6e67e0d5381fe34371c63d74e30	{}	0	\N	\N	\N	\N	\N	\N
36	fb92136b38aac9803c4b85b0484ba61418724d36c754ad8e127c1ddcb20f8525	agent-a	45a0fef70b9c78710f4f533f	v1:92708d15d0904b9714e6d0a967bfbce5825e8abd4b27ef3ebb1e7bb2299d4b22	{}	0	\N	\N	\N	\N	\N	\N
37	89fda918b73605306c27b74fe88ae4ab9d9868829d6b5665807a4dfa4141180e	agent-a	ticket	v1:10d9894245b601a268628626ce9ab1723f4df4d63f3fc0bfdb8e47e279867606	{"prompt":"Refund my order."}	0	\N	\N	\N	\N	\N	\N
38	37397f042a3d259a10c0f3614904a0b237cf36f83e655c83c56ff12514947ee8	agent-a	recovery:call:89fda918b73605306c27b74fe88ae4ab9d9868829d6b5665807a4dfa4141180e:4:0	v1:362879cfbbeecaaf37f7a26e696f37d24ae9835c0be9188e617b8c9488a34e52	{"question":"Refund order 0?","choices":["yes","no"]}	1	37	37	\N	\N	\N	{}
39	d5ea7844024c302c70e732a5296dace2963594859894c810dc02e261c3c2e362	agent-a	e15a6692f337507f55c0eea7	v1:9fd2bc8edd2a99cebe477fb1f1d6aa5d7689241e5674c5c57d235013648a8fed	{"recovery:function":"read_pages","source":"crm"}	0	\N	\N	\N	\N	\N	\N
40	af7adca64eddf15bf5f7faaf43d432fc85bd8e9cde239970e4fec8210e90f4db	agent-a	big-0	v1:e412dd92306e77bcd808108788788a20df7f750c7927bf5db32a155144d93cd7	{"n":0}	0	\N	\N	\N	\N	\N	\N
41	e64ad4b0faa6b7595f954f084f0c71191e84b24632b6d443fa972795f3deeb6c	agent-a	big-1	v1:9ca23f4bbbdb1ccdc09f8734c073b01eb7fd2fff103b032c28c961c32ea222e5	{"n":1}	0	\N	\N	\N	\N	\N	\N
42	1a109ad7d087f785cca033e8211cef81967c94227f83f56b92472257093be916	agent-a	big-2	v1:b1ec93d4569637f186b36d00162b14af572966a66504cad39d00962fc4e6c3a4	{"n":2}	0	\N	\N	\N	\N	\N	\N
43	576763d7b7729cdeeafc76f5ed6feea9ab9a6ffd796acaec2effd1a30430157c	agent-a	big-3	v1:cc7275bec911cfd15a4d88fdff7bd88a884506936c69f68637328645f5458cd4	{"n":3}	0	\N	\N	\N	\N	\N	\N
44	80e152e5659abfebfb3f7736fb4cccf4e739a80d121b68bbc2e9aec6c01cb472	agent-a	big-4	v1:ca00face6b31ca6447054dd910ecf582d1df788561f0b10507d1d0c315716ec8	{"n":4}	0	\N	\N	\N	\N	\N	\N
45	c4bf4268a2b0f5bbda27b679505211e5497c91b2ee6ac4f5bdc4c79b7997b40f	agent-a	small-0	v1:e7a3c7655681b5a180ee7269782cab264b82365faca6b1338081d6a2821f0a86	{"n":0}	0	\N	\N	\N	\N	\N	\N
46	79bce931e2135315aeff06b5506a51da8611272b2456f3dae879f3ed27a5407f	agent-a	013cc66b9b089b83eda6dcf5	v1:2b2e4ae328694a08f163712aacd65a1a7fc4e42c892983c13585398fb95ca251	{"recovery:function":"order"}	0	\N	\N	\N	\N	\N	\N
47	dc295cb039aabca3064e0ec00ecac92473198778958fd7089138404e590de195	agent-a	recovery:call:79bce931e2135315aeff06b5506a51da8611272b2456f3dae879f3ed27a5407f:1:0	v1:5c06f1cf9ae8a6ebd11c2e50725deed132f72ddfc3ab51efcfa438b989f5a11f	{"address":{"street":"Main Street 1","country":"DE","note":null},"at":"2026-10-24T09:00:00+02:00","code":{"recovery:secret":"vKSAu0cHgFwl8t/OyvVbMB35v5cyWkdr1M1MCQ=="},"prices":{"tea":"2.50","cake":"4"},"recovery:function":"ship"}	1	46	46	\N	\N	\N	{"fields":{"address":{"unset":["country","note"],"typed":true},"at":{"zone":"Europe/Berlin"},"prices":{"typed":true},"code":{"typed":true}}}
48	8b99cefca73828b3489945f4819b7fb943eb84c315ff427d2ca185a6328cc636	agent-a	recovery:call:79bce931e2135315aeff06b5506a51da8611272b2456f3dae879f3ed27a5407f:2:0	v1:7b88e15e67024e9f29bedac8937a6a28f5891236b1d3c325ac738c12d862c561	{"question":"Has it arrived?","choices":[]}	1	46	46	\N	\N	\N	{}
49	0a6adf000fa1d87179ca57f971deae92e4666fc81a361cc97bb1da491a228573	agent-a	parcel	v1:b5272892ba71b3568c8522511cc681a974586cf69a8bdd9c08b859bc07b9ef5a	{"address":{"street":"Main Street 1","country":"DE","note":null},"at":"2026-10-24T09:00:00+02:00","code":{"recovery:secret":"vKSAu0cHgFwl8t/OyvVbMB35v5cyWkdr1M1MCQ=="},"prices":{"tea":"2.50","cake":"4"},"recovery:function":"ship"}	0	\N	\N	\N	\N	\N	{"fields":{"address":{"unset":["country","note"],"typed":true},"at":{"zone":"Europe/Berlin"},"prices":{"typed":true},"code":{"typed":true}}}
50	420169716447bada24968632797d9647cf999e13efcdb3aabe75f8084c312bb6	agent-a	sync-acme	v1:4d858214a32aec06b0d4fd7baf12bc0d9df790f04b16781ff56b27e11f587053	{}	0	\N	\N	\N	\N	\N	\N
51	007286d864be96529a433f5a6007a809036a042e9e2c9ea0534a725b802de17c	agent-a	sync-other	v1:9bdeb3740863fdd50ebbc51e5ded67a601f60e167f9feb2769cad727544848ac	{}	0	\N	\N	\N	\N	\N	\N
52	3794324b6b2ba8ac6d0c57d508bf749db9cc1587b85a0f7197c11ae34fa30b84	agent-a	a100c9a4dedd028bc3713a4d	v1:7143d4de5256f67cb2dad62eca7d79128b7769a42d19cd7cf336216db411cbf0	{"recovery:function":"buy"}	0	\N	\N	\N	\N	\N	\N
53	fff94ad361ef9c1333569069dd9e542be142c0ec745049b0e77387b3846a1db2	agent-a	recovery:call:3794324b6b2ba8ac6d0c57d508bf749db9cc1587b85a0f7197c11ae34fa30b84:2:0	v1:d1f3ac1aa3b6209b279d25759b9ca78b4b32d6930651b8e90ee0c429ee3387cf	{"question":"May it ship?","choices":[]}	1	52	52	\N	\N	\N	{}
54	7437c2048bbdb606f297ff3e5e4587c51ec615ecfd1e553372d2cea0da52d89e	agent-a	upload	v1:3d1d9fd81e12c9d04340b143674c92877fe8db3cc8de96e68641c14735e9816c	{"address":{"recovery:digest":"OWdrpN7hvfYEwIOCC5PyyA==","recovery:secret":"7XAN2dMGZOpW6JR+5PIB4Oe7kHJ+UC+ttMprX2sWmkTmuS/OmP/ZE0b26JtHq0uathpyU9ByvPlDHu9Lvr29MnVFCXaiXXOV+JCY3BqjwdMbp6/XxuebCho0qwJarndF328D9dYE5WF9JzmfYVNQosEv"},"at":"2026-10-24T09:00:00+02:00","columns":{"zebra":1,"apple":2},"data":{"recovery:bytes":"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4OTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3BxcnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmqq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/wABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj9AQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVpbXF1eX2BhYmNkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp+goaKjpKWmp6ipqqusra6vsLGys7S1tre4ubq7vL2+v8DBwsPExcbHyMnKy8zNzs/Q0dLT1NXW19jZ2tvc3d7f4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8AAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyAhIiMkJSYnKCkqKywtLi8wMTIzNDU2Nzg5Ojs8PT4/QEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZXWFlaW1xdXl9gYWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXp7fH1+f4CBgoOEhYaHiImKi4yNjo+QkZKTlJWWl5iZmpucnZ6foKGio6SlpqeoqaqrrK2ur7CxsrO0tba3uLm6u7y9vr/AwcLDxMXGx8jJysvMzc7P0NHS09TV1tfY2drb3N3e3+Dh4uPk5ebn6Onq6+zt7u/w8fLz9PX29/j5+vv8/f7/"},"patch":{"street":null,"note":null},"recovery:function":"describe"}	0	\N	\N	\N	\N	\N	{"fields":{"data":{"typed":true},"patch":{"unset":["street"],"typed":true},"at":{"zone":"Europe/Berlin"},"address":{"typed":true}}}
55	474dd62281259ef9efed285124080ced6026b3f2fcead66b8c9a51dfb6a7d3de	agent-a	a568eebda942b1ef7ba95595	v1:9963804bb073be3f6cf34b9b3e9a2d1ce9208dca4ab582eb29562f3ff88b1fa6	{"recovery:function":"offer"}	0	\N	\N	\N	\N	\N	\N
56	080c113f1d26437552c6316bed3657ad0564ce258546f6c71c1eee694a7f7614	agent-a	recovery-send:0b8c62398006cce23a68e80adf645fbe	v1:5f73ae5769bb759c2c6693f3ce0441d016aabf4f89789dc5cc8272688d802016	{"recovery:function":"mail","text":"Your offer"}	0	\N	\N	\N	\N	\N	\N
\.


--
-- Data for Name: journal; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.journal (number, subject, fence, attempt, owner, claimed_at, ended_at, reason, kind) FROM stdin;
-1	stopping	4	0		1790000000	1790000060	running	\N
4	cancel	1	1		1790000000	1790000000	cancelled by scheduler	\N
7	task	1	1	worker-1	1790000002	1790000002	temporary	failed
3	retry	1	1	ann	1790000002	1790000002	the tool is back	continued
15	begun	1	0		1790000002	1790000002	plan	\N
15	input_changes	1	0		1790000002	1790000002	{"digests":{},"inputs":{},"containers":[]}	\N
15	task	1	1	test	1790000002	1790000002	step 2: call	suspended
15	task	2	1	test	1790000002	1790000002	step 3: ask	suspended
21	begun	1	0		1790000002	1790000002	draft	\N
21	input_changes	1	0		1790000002	1790000002	{"digests":{},"inputs":{"topic":{"":"9e082f53"}},"containers":[]}	\N
21	task	1	1	test	1790000002	1790000002	step 2: call	suspended
22	approval	1	1	editor	1790000002	1790000002	94f143c3720571bc44edbdcf0a874b2c8f8ede8ecd3c97d98bd61feb99a8886e	\N
22	task	1	1	test	1790000002	1790000002	it asks 'editor' for approval	suspended
24	task	1	1	test	1790000002	1790000002	step 1: wait_for	suspended
28	superseded	0	0		1790000002	1790000002	472788fbb02d79ff9f0723ab27160fad0d86cfe335095eef5beca16cae8a3192	\N
31	traceback	1	1	test	1790000002	1790000002	Traceback (most recent call last):\n  File "failing.py", line 10, in divide\n    return total / by\n           ~~~~~~^~~~\nZeroDivisionError\n	\N
0	hook:exports:export()	0	0		1790000002	1790000002		\N
34	cancel	0	0	agent-a	1790000003	1790000003	cancelled by scheduler	\N
36	superseded	0	0		1790000003	1790000003	1e645b44a17a8941d082b466dde920a34459adfbaeb238792204ee4dff6a2eb7	\N
37	begun	1	0		1790000003	1790000003	_mark	\N
37	begun	2	0		1790000003	1790000003	agent_step	\N
37	begun	3	0		1790000003	1790000003	agent_step	\N
37	task	1	1	test	1790000003	1790000003	step 4: ask	suspended
39	task	2	1	test	1790000003	1790000003	a chunk was stored	chunk
46	task	1	1	test	1790000003	1790000003	step 1: call	suspended
46	task	2	1	test	1790000003	1790000003	step 2: ask	suspended
52	begun	1	0		1790000003	1790000003	discount	\N
52	input_changes	1	0		1790000003	1790000003	{"digests":{"0":"9dc0b1b408d4e63f"},"containers":[["0",0,[1,["int","600"]]]],"names":{"0":"cart"},"fields":{},"inputs":{"cart":{"":"24227028","[]":"c9426336"}}}	\N
52	task	1	1	test	1790000003	1790000003	step 2: ask	suspended
55	begun	1	0		1790000003	1790000003	quote	\N
55	input_changes	1	0		1790000003	1790000003	{"digests":{},"types":{"details":{"typed":false},"values":{}},"inputs":{},"containers":[]}	\N
55	begun	2	0		1790000003	1790000003	reserve	\N
56	sent_by:474dd62281259ef9efed285124080ced6026b3f2fcead66b8c9a51dfb6a7d3de	0	0		0	0	474dd62281259ef9efed285124080ced6026b3f2fcead66b8c9a51dfb6a7d3de	\N
55	input_changes	2	0		1790000003	1790000003	{"digests":{},"raised":{"classes":[["results","Declined"],["builtins","Exception"]],"parts":["tuple",[["str","sold out"],["tuple",[["str","sold out"]]],["dict",[]]]],"cause":["NoneType","None"]},"inputs":{},"containers":[["",0,[["This step needs a newer release of recovery.",""]]]]}	\N
55	task	1	1	test	1790000003	1790000003	step 3: sleep	slept
55	deadline	0	0		0	0	default	\N
\.


--
-- Data for Name: outbox; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.outbox (number, result, recipient, failing_since, state, available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error) FROM stdin;
1	{"sum":5,"text":"é 中 \\u0000 😀"}	agent-a	\N	sent	1790000000	1	1	dispatcher	1790000000	\N	1790000000	\N
2	null	agent-a	\N	dead	1790000000	1	1	dispatcher	1790000000	\N	1790000000	refused by the receiver
3	"the tool said no"	agent-a	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
4	"cancelled by scheduler"	agent-é	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
6	"hop budget reached"	agent-a	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
5	"deadline reached"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
9	"handed on"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
16	"A"	\N	\N	kept	1790000002	0	0	\N	\N	\N	\N	\N
17	"B"	\N	\N	kept	1790000002	0	0	\N	\N	\N	\N	\N
26	null	\N	\N	kept	1790000002	0	0	\N	\N	\N	\N	\N
28	"replaced by task 472788fbb02d79ff9f0723ab27160fad0d86cfe335095eef5beca16cae8a3192"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
31	"ZeroDivisionError: division by zero (at failing.py:10)"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
34	"cancelled by scheduler"	\N	\N	kept	1790000003	0	0	\N	\N	\N	\N	\N
36	"skipped for the open task 1e645b44a17a8941d082b466dde920a34459adfbaeb238792204ee4dff6a2eb7"	agent-a	\N	pending	1790000003	0	0	\N	\N	\N	\N	\N
47	true	\N	\N	kept	1790000003	0	0	\N	\N	\N	\N	\N
56	null	agent-a	\N	pending	1790000003	0	0	\N	\N	\N	\N	\N
\.


--
-- Data for Name: pauses; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.pauses (queue, owner, reason, paused_at) FROM stdin;
code	ann	the build is red	1790000002
\.


--
-- Data for Name: question_notices; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.question_notices (number, asked_at, recipient, failing_since, state, available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error) FROM stdin;
\.


--
-- Data for Name: receipts; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.receipts (reply_id, content_hash, payload, received_at, consumers) FROM stdin;
reply:a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f	c29d4c70ef00b632af0816bedd037dea2ae232e30fecf90376b5af69b2438109	{"kind":"result","result":{"sum":5,"text":"é 中 \\u0000 😀"},"status":"done","task_id":"a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f"}	1799525572.837159	\N
event-1	268ad70eb5bc4737a2ae28162cbca30118cc94520e49ef1ac5f72c85d3f2caa9	paid	1799525578.374482	{"billing":"268ad70eb5bc4737a2ae28162cbca30118cc94520e49ef1ac5f72c85d3f2caa9"}
\.


--
-- Data for Name: recovery_version; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.recovery_version (version_num, oldest_usable) FROM stdin;
0033	0032
\.


--
-- Data for Name: recovery_webhook_digests; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.recovery_webhook_digests (number, digest, task_id) FROM stdin;
\.


--
-- Data for Name: recovery_webhook_refusals; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.recovery_webhook_refusals (name, delivery_id, reason, refused_at) FROM stdin;
\.


--
-- Data for Name: recovery_webhooks; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.recovery_webhooks (name, secret, options, rate_used, rate_used_at) FROM stdin;
pulls	a sample, not a secret	{"kind": "github", "to": "review", "events": [], "fields": [], "prompt": null, "rate": null, "title": null}	\N	\N
\.


--
-- Data for Name: task_backlog_limits; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_backlog_limits (queue, tasks_max) FROM stdin;
bounded	1
\.


--
-- Data for Name: task_costs; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_costs (root, run, number, task_id, usd) FROM stdin;
21	7b829874193c24db1affc7a1252ee7e9d64ff33f6dbb09026b4e01aa3170d6c4:1	21	7b829874193c24db1affc7a1252ee7e9d64ff33f6dbb09026b4e01aa3170d6c4	0.25
\.


--
-- Data for Name: task_deleted_runs; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_deleted_runs (queue, minute_at, function, wait_minutes, number, run_count, median_seconds, longest_seconds) FROM stdin;
\.


--
-- Data for Name: task_deletions; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_deletions (number, check_at, has_own_id, is_replaced) FROM stdin;
32	1790003602	f	f
\.


--
-- Data for Name: task_event_waits; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_event_waits (event_id, task_id, number) FROM stdin;
d2632f19b627366f679a2341f862fef2334a040bf11742e8d559e9eee7547e5a	e9ee38fe3913f7a0a8ad99e7b23c93830d98c1629165a8ce0482ce3b09aa9b8c	25
\.


--
-- Data for Name: task_excerpts; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_excerpts (number, part, received_at, size_bytes, hops, parent, root, traceparent, title, carried, excerpt) FROM stdin;
\.


--
-- Data for Name: task_keys; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_keys (name, queue, key, holder) FROM stdin;
keyedcustomer-7	keyed	customer-7	19
cappedtenant-1	capped	tenant-1	27
cappedtenant-2	capped	tenant-2	29
indexfile	index	file	30
reportsmonthly	reports	monthly	35
\.


--
-- Data for Name: task_limits; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_limits (queue, rate, running_max, fair, next_at, held_until, hold_reason, per_tenant, last_turns) FROM stdin;
capped	600/minute	1	t	\N	\N	\N	\N	\N
shared	\N	\N	f	\N	\N	\N	2	\N
sync	\N	\N	f	\N	\N	\N	1	\N
\.


--
-- Data for Name: task_logs; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_logs (number, fence, progress, fraction, output, characters, attempt_characters, reported_at) FROM stdin;
\.


--
-- Data for Name: task_schedule_states; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_schedule_states (name, paused, last_at, last_task_id, renamed_to) FROM stdin;
\.


--
-- Data for Name: task_schedules; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_schedules (name, cron, zone, missed, overlap, sender, queue, reply_to, options, paused, next_at, last_at, last_task_id, skipped, skips, error, payload, title, declared_at, keep, interval_next_at, tenant, details) FROM stdin;
nightly	0 2 * * *	Europe/Berlin	once	f	agent-a	night	agent-a	{}	\N	1790035200	\N	\N	0	[]	\N	{"n":1}	\N	\N	\N	\N	\N	\N
poll	@every 90s	UTC	once	f	agent-a	polls	agent-a	{}	\N	137438953472	\N	\N	0	[]	\N	{}	\N	\N	\N	1790000010	\N	\N
\.


--
-- Data for Name: task_slots; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_slots (queue, number) FROM stdin;
\.


--
-- Data for Name: task_steps; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_steps (number, step, item, kind, content, called, value, name, arguments, taken_at, is_cleanup, forgotten_cleanups, has_details) FROM stdin;
15	1	0	once	plan	\N	["a","b"]	\N	44136fa355b3678a1146ad16f7e8649e!4f53cda1	1790000002	f	\N	\N
15	2	0	call	d9d719b27480b55cd4918020e7473e716ed3569c8adafe926cf9b10b4f8ef064:part	a8035bad3eb872abc7f0a2ac49b6e2660dc3ec7eb1724bd5d2b84d70121e92af	\N	\N	\N	1790000002	f	\N	\N
15	2	1	call	4990ff99be213c83fdc8397bfca008af54807ffa699ce10bb132bada6347fbf3:part	1a7b7d1d0c6a815dfde525728aa82430ed5d84f7a16624026370247eeecc9ffc	\N	\N	\N	1790000002	f	\N	\N
15	3	0	ask	2ba70e8e968350e075fa1cf5fb87d7f68f8486d800dc4baed55bcbe0c7c62b16:boss	f2b87a76d5e5fc856d206091d616f6846e3f8a2a335d3de62ea7321bca27d60e	\N	\N	\N	1790000002	f	\N	\N
21	1	0	once	draft	\N	"about tea"	draft	465a2d3b5ea79fdbc32bcc2908a78eee!4f53cda1	1790000002	f	\N	\N
21	2	0	call	5dd55ee19ef835f4f43eafe0ba2aa4734e982bcf61bac4c3c2bd739cff3588cb:publish	aed82a6e795b713eccc694baf87786935bbe772b4f131932d7ca94ae2e44a00b	\N	publish	publish	1790000002	f	\N	\N
24	1	0	wait_for	cc8386d1de8de74d0a805d04ac2dcebbe707db82bd4a3b1a834293b5804ce92b:paid:7	e9ee38fe3913f7a0a8ad99e7b23c93830d98c1629165a8ce0482ce3b09aa9b8c	\N	\N	\N	1790000002	f	\N	\N
37	1	0	once	_mark	\N	{"content":"70ed708e03f9c11715397a669f750035b39517e0cfc86762af7f4562c6460582","files":"d4519770d8fe71067b056b886da81fcd4325b098330e00fd7d39141923fa49d9","run_id":"01a2fc15-3420-761e-9e83-ba5f07a61183","at":"2027-01-09T20:12:57.773378+00:00"}	support dd849f20 1: start	bbee270f9e2d011e530693295fa3d5ae!4f53cda1	1790000003	f	\N	\N
37	2	0	once	agent_step	\N	"{\\"parts\\": [{\\"tool_name\\": \\"look_up\\", \\"args\\": {\\"order\\": 0}, \\"tool_call_id\\": \\"pyd_ai_tool_call_id__look_up\\", \\"tool_kind\\": null, \\"ui_visibility\\": null, \\"id\\": null, \\"provider_name\\": null, \\"provider_details\\": null, \\"part_kind\\": \\"tool-call\\"}, {\\"tool_name\\": \\"refund\\", \\"args\\": {\\"order\\": 0}, \\"tool_call_id\\": \\"pyd_ai_tool_call_id__refund\\", \\"tool_kind\\": null, \\"ui_visibility\\": null, \\"id\\": null, \\"provider_name\\": null, \\"provider_details\\": null, \\"part_kind\\": \\"tool-call\\"}], \\"usage\\": {\\"input_tokens\\": 54, \\"cache_write_tokens\\": 0, \\"cache_write_1h_tokens\\": 0, \\"cache_read_tokens\\": 0, \\"output_tokens\\": 8, \\"output_reasoning_tokens\\": 0, \\"input_audio_tokens\\": 0, \\"cache_audio_read_tokens\\": 0, \\"output_audio_tokens\\": 0, \\"audio_seconds\\": 0.0, \\"details\\": {}, \\"cost\\": null}, \\"model_name\\": \\"test\\", \\"model_id\\": null, \\"timestamp\\": \\"2027-01-09T20:12:57.792637Z\\", \\"request_timestamp\\": \\"2027-01-09T20:12:57.792304Z\\", \\"duration\\": \\"PT0.000406S\\", \\"kind\\": \\"response\\", \\"provider_name\\": \\"test\\", \\"provider_url\\": null, \\"pricing_provider\\": null, \\"canonical_system\\": null, \\"provider_details\\": null, \\"provider_response_id\\": null, \\"finish_reason\\": null, \\"run_id\\": null, \\"conversation_id\\": null, \\"metadata\\": null, \\"workspace_ref\\": null, \\"history_digest\\": null, \\"failed_attempts\\": null, \\"state\\": \\"complete\\", \\"recovery\\": {\\"at\\": \\"2027-01-09T20:12:57.828772+00:00\\", \\"inputs\\": {\\"deps\\": \\"53b41ab0\\", \\"fields\\": {\\"deps\\": {\\"\\": \\"778d5d27\\"}}, \\"message_history\\": [0, \\"e3b0c442\\"], \\"instructions\\": \\"4f53cda1\\"}}}"	support dd849f20 1: model call 1	5dbad1488f37f11fb75c6bb0469601b9!4f53cda1	1790000003	f	\N	\N
37	3	0	once	agent_step	\N	"{\\"result\\": \\"lost\\", \\"kind\\": \\"tool_return\\", \\"recovery\\": {\\"at\\": \\"2027-01-09T20:12:57.961691+00:00\\"}}"	support dd849f20 1: tool look_up 1.1	84353b14b5a5a2971ad3ae3adfd86443!4f53cda1	1790000003	f	\N	\N
37	4	0	ask	8bde3900684d0f40498486476b4dd41f8cffc064ae30fbb37b4839a2b5ab6c65:clerk	37397f042a3d259a10c0f3614904a0b237cf36f83e655c83c56ff12514947ee8	\N	\N	\N	1790000003	f	\N	\N
46	1	0	call	929e269a40dae42cc416abe463f6c53b7091bad3752bc08d32c36e5c05c7759d:typed	dc295cb039aabca3064e0ec00ecac92473198778958fd7089138404e590de195	\N	\N	ship	1790000003	f	\N	\N
46	2	0	ask	419eaa5de4c510b340fdc07d1339c7ec8db4a19e12c4b3cf8e875ae331b87313:clerk	8b99cefca73828b3489945f4819b7fb943eb84c315ff427d2ca185a6328cc636	\N	\N	\N	1790000003	f	\N	\N
52	1	0	once	discount	\N	null	\N	97f595d4c79920a220ce9b80fe01a661!4f53cda1+	1790000003	f	\N	\N
52	2	0	ask	bf6a8058778c3fbb849e5eb8aedfc0bfad87d0183fc91ded224bd0a78353a274:clerk	fff94ad361ef9c1333569069dd9e542be142c0ec745049b0e77387b3846a1db2	\N	\N	\N	1790000003	f	\N	\N
55	1	0	once	quote	\N	{"price":"7.50"}	\N	44136fa355b3678a1146ad16f7e8649e!4f53cda1	1790000003	f	\N	\N
55	2	0	once	reserve	\N	{"raised":"Declined"}	\N	44136fa355b3678a1146ad16f7e8649e!4f53cda1	1790000003	f	\N	\N
55	3	0	sleep		\N	1792592003.0	\N	\N	1790000003	f	\N	\N
\.


--
-- Data for Name: task_tenant_pauses; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.task_tenant_pauses (queue, tenant, ends_at, owner, reason) FROM stdin;
sync	acme	\N	agent-a	revoked key
\.


--
-- Data for Name: tasks; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.tasks (number, queue, priority, max_attempts, received_at, deadline, reply_to, resumes, state, available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error, isolated_at, caller, key, key_taken_at, budget_usd, has_default_attempts, burst_at, keep, first_due_at, tenant, seen_available_at, chunks) FROM stdin;
1	default	0	3	1790000000	4000000000	agent-a	0	done	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
2	default	0	3	1790000000	4000000000	agent-a	0	done	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
3	default	0	1	1790000000	4000000000	agent-a	0	failed	1790000000	1	1	worker-2	1790000000	\N	1790000000	\N	\N	\N	\N	\N	\N	f	\N	\N	\N	\N	\N	\N
4	default	0	3	1790000000	4000000000	agent-é	0	cancelled	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
6	default	0	3	1790000000	4000000000	agent-a	0	hop_limit	1790000000	0	0	\N	\N	\N	1790000000	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
5	default	0	3	1790000000	1790000001	agent-a	0	expired	1790000000	0	0	\N	\N	\N	1790000002	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
7	default	0	5	1790000002	4000000000	agent-a	-1	pending	1790000032	1	1	worker-1	1790000002	\N	\N	temporary	\N	\N	\N	\N	\N	f	\N	\N	\N	\N	\N	\N
8	default	0	3	1790000002	4000000000	agent-a	0	running	1790000002	1	1	worker-3	1790000002	1790000062	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
10	default	0	2	1790000002	4000000000	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	f	\N	\N	\N	\N	\N	\N
11	default	0	3	1790000002	4000000000	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
12	review	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
13	review	0	3	1790000002	1790604862	agent-a	0	pending	1790000062	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
9	default	0	3	1790000002	4000000000	agent-a	0	done	1790000002	1	1	worker-4	1790000002	\N	1790000002	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
14	default	0	1	1790000002	4000000002	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	f	\N	\N	\N	\N	\N	\N
16	part	0	3	1790000002	1790604802	\N	0	done	1790000002	1	1	test	1790000002	\N	1790000002	\N	\N	15	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
17	part	0	3	1790000002	1790604802	\N	0	done	1790000002	1	1	test	1790000002	\N	1790000002	\N	\N	15	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
18	boss	0	0	1790000002	1790604802	\N	0	asked	1790000002	0	0	\N	\N	\N	\N	\N	\N	15	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
15	release	0	3	1790000002	1790604802	agent-a	-1	suspended	1790000002	0	2	test	1790000002	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
19	keyed	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	customer-7	1790000002	\N	t	\N	\N	\N	\N	\N	\N
20	keyed	0	3	1790000002	1790604802	agent-a	0	blocked	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	customer-7	\N	\N	t	\N	\N	\N	\N	\N	\N
21	posts	0	10	1790000002	1790604802	agent-a	-1	suspended	1790000002	0	1	test	1790000002	\N	\N	\N	\N	\N	\N	\N	2	\N	\N	\N	\N	\N	\N	\N
23	editor	0	0	1790000002	1790604802	\N	0	asked	1790000002	0	0	\N	\N	\N	\N	\N	\N	22	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
22	publish	0	10	1790000002	1790604802	\N	-1	suspended	1790000002	0	1	test	1790000002	\N	\N	\N	\N	21	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
25	orders	0	0	1790000002	1790604802	\N	0	blocked	1790000002	0	0	\N	\N	\N	\N	\N	\N	24	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
24	orders	0	10	1790000002	1790604802	agent-a	-1	suspended	1790000002	0	1	test	1790000002	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
26	orders	0	3	1790000002	1790604802	\N	0	done	1790000002	0	0	\N	\N	\N	1790000002	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
27	capped	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	tenant-1	1790000002	\N	t	\N	\N	\N	\N	\N	\N
29	capped	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	tenant-2	1790000002	\N	t	\N	\N	\N	\N	\N	\N
28	index	0	3	1790000002	1790604803	agent-a	0	cancelled	1790000003	0	0	\N	\N	\N	1790000002	\N	\N	\N	file	1790000002	\N	t	1790000002	\N	\N	\N	\N	\N
30	index	0	3	1790000002	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	file	1790000002	\N	t	1790000002	\N	\N	\N	\N	\N
31	sums	0	1	1790000002	1790604802	agent-a	0	failed	1790000002	1	1	test	1790000002	\N	1790000002	\N	\N	\N	\N	\N	\N	f	\N	\N	\N	\N	\N	\N
32	frequent	0	10	1790000002	1790604802	\N	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	3600	\N	\N	\N	\N
33	bounded	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
34	exports	0	10	1790000003	1790604803	\N	0	cancelled	1790000003	0	0	\N	\N	\N	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
35	reports	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	monthly	1790000003	\N	t	\N	\N	\N	\N	\N	\N
36	reports	0	3	1790000003	1790604803	agent-a	0	cancelled	1790000003	0	0	\N	\N	\N	1790000003	\N	\N	\N	monthly	\N	\N	t	\N	\N	\N	\N	\N	\N
38	clerk	0	0	1790000003	1790604803	\N	0	asked	1790000003	0	0	\N	\N	\N	\N	\N	\N	37	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
37	support	0	3	1790000003	1790604803	agent-a	-1	suspended	1790000003	0	1	test	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
39	imports	0	10	1790000003	1790604803	\N	-1	pending	1790000008	0	2	test	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	2
40	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	big	0	\N
41	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	big	0	\N
42	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	big	0	\N
43	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	big	0	\N
44	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	big	0	\N
45	shared	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	small	0	\N
47	typed	0	10	1790000003	1790604803	\N	0	done	1790000003	1	1	test	1790000003	\N	1790000003	\N	\N	46	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
48	clerk	0	0	1790000003	1790604803	\N	0	asked	1790000003	0	0	\N	\N	\N	\N	\N	\N	46	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
46	typed	0	10	1790000003	1790604803	agent-a	-1	suspended	1790000003	0	2	test	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
49	typed	0	10	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
50	sync	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	acme	0	\N
51	sync	0	3	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	t	\N	\N	\N	other	0	\N
53	clerk	0	0	1790000003	1790604803	\N	0	asked	1790000003	0	0	\N	\N	\N	\N	\N	\N	52	\N	\N	\N	t	\N	\N	\N	\N	\N	\N
52	details	0	10	1790000003	1790604803	agent-a	-1	suspended	1790000003	0	1	test	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
54	details	0	10	1790000003	1790604803	agent-a	0	pending	1790000003	0	0	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
55	results	0	10	1790000003	1793196803	agent-a	-1	pending	1792592003	0	1	test	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
56	results	0	10	1790000003	1790604803	agent-a	0	done	1790000003	1	1	test	1790000003	\N	1790000003	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N	\N
\.


--
-- Data for Name: tokens; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.tokens (token_hash, name, rights, created_at, expires_at, rate_used, rate_used_at) FROM stdin;
d199115cc4a1936cb95cd23048ad98f68c12d660c69879a97493fdcbe9baaa3f	agent-a	{"sends_to": ["code"], "works_on": ["default"], "operates": false, "answers": false, "rate": null}	1790000002	\N	\N	\N
\.


--
-- Data for Name: workers; Type: TABLE DATA; Schema: public; Owner: -
--

COPY public.workers (owner, queues, seen_at, pauses, limits_seen_at, slots) FROM stdin;
worker-3	["default"]	1790000002	\N	1790000002	\N
\.


--
-- Name: inbox_number_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.inbox_number_seq', 56, true);


--
-- Name: checkpoints pk_checkpoints; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.checkpoints
    ADD CONSTRAINT pk_checkpoints PRIMARY KEY (number);


--
-- Name: inbox pk_inbox; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.inbox
    ADD CONSTRAINT pk_inbox PRIMARY KEY (number);


--
-- Name: journal pk_journal; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.journal
    ADD CONSTRAINT pk_journal PRIMARY KEY (number, subject, fence);


--
-- Name: outbox pk_outbox; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.outbox
    ADD CONSTRAINT pk_outbox PRIMARY KEY (number);


--
-- Name: pauses pk_pauses; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.pauses
    ADD CONSTRAINT pk_pauses PRIMARY KEY (queue);


--
-- Name: question_notices pk_question_notices; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.question_notices
    ADD CONSTRAINT pk_question_notices PRIMARY KEY (number);


--
-- Name: receipts pk_receipts; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.receipts
    ADD CONSTRAINT pk_receipts PRIMARY KEY (reply_id);


--
-- Name: recovery_webhook_digests pk_recovery_webhook_digests; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.recovery_webhook_digests
    ADD CONSTRAINT pk_recovery_webhook_digests PRIMARY KEY (number);


--
-- Name: recovery_webhook_refusals pk_recovery_webhook_refusals; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.recovery_webhook_refusals
    ADD CONSTRAINT pk_recovery_webhook_refusals PRIMARY KEY (name, delivery_id);


--
-- Name: recovery_webhooks pk_recovery_webhooks; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.recovery_webhooks
    ADD CONSTRAINT pk_recovery_webhooks PRIMARY KEY (name);


--
-- Name: task_backlog_limits pk_task_backlog_limits; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_backlog_limits
    ADD CONSTRAINT pk_task_backlog_limits PRIMARY KEY (queue);


--
-- Name: task_costs pk_task_costs; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_costs
    ADD CONSTRAINT pk_task_costs PRIMARY KEY (root, run);


--
-- Name: task_deleted_runs pk_task_deleted_runs; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_deleted_runs
    ADD CONSTRAINT pk_task_deleted_runs PRIMARY KEY (queue, minute_at, function, wait_minutes, number);


--
-- Name: task_deletions pk_task_deletions; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_deletions
    ADD CONSTRAINT pk_task_deletions PRIMARY KEY (number);


--
-- Name: task_event_waits pk_task_event_waits; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_event_waits
    ADD CONSTRAINT pk_task_event_waits PRIMARY KEY (event_id, task_id);


--
-- Name: task_excerpts pk_task_excerpts; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_excerpts
    ADD CONSTRAINT pk_task_excerpts PRIMARY KEY (number, part);


--
-- Name: task_keys pk_task_keys; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_keys
    ADD CONSTRAINT pk_task_keys PRIMARY KEY (name);


--
-- Name: task_limits pk_task_limits; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_limits
    ADD CONSTRAINT pk_task_limits PRIMARY KEY (queue);


--
-- Name: task_logs pk_task_logs; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_logs
    ADD CONSTRAINT pk_task_logs PRIMARY KEY (number);


--
-- Name: task_schedule_states pk_task_schedule_states; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_schedule_states
    ADD CONSTRAINT pk_task_schedule_states PRIMARY KEY (name);


--
-- Name: task_schedules pk_task_schedules; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_schedules
    ADD CONSTRAINT pk_task_schedules PRIMARY KEY (name);


--
-- Name: task_slots pk_task_slots; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_slots
    ADD CONSTRAINT pk_task_slots PRIMARY KEY (queue, number);


--
-- Name: task_steps pk_task_steps; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_steps
    ADD CONSTRAINT pk_task_steps PRIMARY KEY (number, step, item);


--
-- Name: task_tenant_pauses pk_task_tenant_pauses; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.task_tenant_pauses
    ADD CONSTRAINT pk_task_tenant_pauses PRIMARY KEY (queue, tenant);


--
-- Name: tasks pk_tasks; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.tasks
    ADD CONSTRAINT pk_tasks PRIMARY KEY (number);


--
-- Name: tokens pk_tokens; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.tokens
    ADD CONSTRAINT pk_tokens PRIMARY KEY (token_hash);


--
-- Name: workers pk_workers; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.workers
    ADD CONSTRAINT pk_workers PRIMARY KEY (owner);


--
-- Name: recovery_version recovery_version_pkc; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.recovery_version
    ADD CONSTRAINT recovery_version_pkc PRIMARY KEY (version_num);


--
-- Name: ix_inbox_root; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_inbox_root ON public.inbox USING btree (root) WHERE (root IS NOT NULL);


--
-- Name: ix_inbox_task_id; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX ix_inbox_task_id ON public.inbox USING btree (task_id);


--
-- Name: ix_journal_warnings; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_journal_warnings ON public.journal USING btree (ended_at) WHERE (kind = 'warning'::text);


--
-- Name: ix_outbox_claimable; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_outbox_claimable ON public.outbox USING btree (available_at, number) WHERE (state = 'pending'::text);


--
-- Name: ix_outbox_failing; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_outbox_failing ON public.outbox USING btree (attempts) WHERE ((state = 'pending'::text) AND (last_error IS NOT NULL));


--
-- Name: ix_outbox_lease; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_outbox_lease ON public.outbox USING btree (lease_until) WHERE (state = 'sending'::text);


--
-- Name: ix_outbox_recipient; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_outbox_recipient ON public.outbox USING btree (recipient, available_at, number) WHERE (state = 'pending'::text);


--
-- Name: ix_outbox_settled; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_outbox_settled ON public.outbox USING btree (state, recipient, ended_at) WHERE (ended_at IS NOT NULL);


--
-- Name: ix_question_notices_lease; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_question_notices_lease ON public.question_notices USING btree (lease_until) WHERE (state = 'sending'::text);


--
-- Name: ix_question_notices_recipient; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_question_notices_recipient ON public.question_notices USING btree (recipient, available_at, number) WHERE (state = 'pending'::text);


--
-- Name: ix_question_notices_settled; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_question_notices_settled ON public.question_notices USING btree (state, recipient, ended_at) WHERE (ended_at IS NOT NULL);


--
-- Name: ix_recovery_webhook_digests_digest; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_recovery_webhook_digests_digest ON public.recovery_webhook_digests USING btree (digest);


--
-- Name: ix_task_costs_number; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_task_costs_number ON public.task_costs USING btree (number);


--
-- Name: ix_task_deletions_check_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_task_deletions_check_at ON public.task_deletions USING btree (check_at, number);


--
-- Name: ix_task_event_waits_number; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_task_event_waits_number ON public.task_event_waits USING btree (number);


--
-- Name: ix_tasks_bad_ends; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_bad_ends ON public.tasks USING btree (state, ended_at) WHERE (state = ANY (ARRAY['failed'::text, 'expired'::text, 'hop_limit'::text]));


--
-- Name: ix_tasks_blocked; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_blocked ON public.tasks USING btree (queue, key, number) WHERE (state = 'blocked'::text);


--
-- Name: ix_tasks_claimable; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_claimable ON public.tasks USING btree (queue, priority DESC, available_at, number) WHERE (state = 'pending'::text);


--
-- Name: ix_tasks_isolated; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_isolated ON public.tasks USING btree (isolated_at, number) WHERE ((state = 'pending'::text) AND (isolated_at IS NOT NULL));


--
-- Name: ix_tasks_jobs; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_jobs ON public.tasks USING btree (received_at) WHERE ((chunks IS NOT NULL) AND (ended_at IS NULL));


--
-- Name: ix_tasks_open_calls; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_open_calls ON public.tasks USING btree (caller) WHERE ((caller IS NOT NULL) AND (ended_at IS NULL));


--
-- Name: ix_tasks_overdue; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_overdue ON public.tasks USING btree ((
CASE
    WHEN (lease_until < deadline) THEN lease_until
    ELSE deadline
END)) WHERE (state = ANY (ARRAY['pending'::text, 'running'::text]));


--
-- Name: ix_tasks_parked; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_parked ON public.tasks USING btree (deadline, state, queue) WHERE ((state = 'suspended'::text) OR (state = 'asked'::text) OR (state = 'blocked'::text));


--
-- Name: ix_tasks_turns; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_turns ON public.tasks USING btree (queue, ((priority + 0)), (
CASE
    WHEN ((available_at > received_at) AND (available_at > seen_available_at)) THEN ''::text
    ELSE ('/'::text || COALESCE(tenant, ''::text))
END), available_at, number) WHERE ((state = 'pending'::text) AND (seen_available_at IS NOT NULL));


--
-- Name: ix_tasks_unusual_ends; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ix_tasks_unusual_ends ON public.tasks USING btree (state, (
CASE
    WHEN (received_at > ended_at) THEN received_at
    ELSE ended_at
END)) WHERE ((ended_at IS NOT NULL) AND ((state <> 'done'::text) OR (ended_at > (received_at + (600)::double precision))));


--
-- PostgreSQL database dump complete
--


