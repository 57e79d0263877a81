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
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.checkpoints (
    number bigint NOT NULL,
    data text NOT NULL
);
CREATE TABLE public.inbox (
    number bigint NOT NULL,
    task_id text NOT NULL COLLATE pg_catalog."C",
    sender text NOT NULL COLLATE pg_catalog."C",
    message_id text NOT NULL COLLATE pg_catalog."C",
    fingerprint text NOT NULL COLLATE pg_catalog."C",
    payload text NOT NULL,
    hops integer NOT NULL,
    parent bigint,
    root bigint
);
CREATE SEQUENCE public.inbox_number_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.inbox_number_seq OWNED BY public.inbox.number;
CREATE TABLE public.journal (
    number bigint NOT NULL,
    subject text NOT NULL COLLATE pg_catalog."C",
    fence bigint NOT NULL,
    attempt integer NOT NULL,
    owner text NOT NULL COLLATE pg_catalog."C",
    claimed_at double precision NOT NULL,
    ended_at double precision NOT NULL,
    reason text NOT NULL
);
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
);
CREATE TABLE public.pauses (
    queue text NOT NULL COLLATE pg_catalog."C",
    owner text COLLATE pg_catalog."C",
    reason text,
    paused_at double precision NOT NULL
);
CREATE TABLE public.receipts (
    reply_id text NOT NULL COLLATE pg_catalog."C",
    content_hash text NOT NULL COLLATE pg_catalog."C",
    payload text NOT NULL,
    received_at double precision NOT NULL
);
CREATE TABLE public.recovery_version (
    version_num character varying(32) NOT NULL
);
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
    CONSTRAINT ck_tasks_attempts CHECK ((attempts <= max_attempts)),
    CONSTRAINT ck_tasks_ended CHECK (((state = ANY (ARRAY['done'::text, 'failed'::text, 'cancelled'::text, 'expired'::text, 'hop_limit'::text])) = (ended_at IS NOT NULL))),
    CONSTRAINT ck_tasks_lease CHECK (((state = 'running'::text) = (lease_until IS NOT NULL))),
    CONSTRAINT ck_tasks_state CHECK ((state = ANY (ARRAY['pending'::text, 'running'::text, 'done'::text, 'failed'::text, 'cancelled'::text, 'expired'::text, 'hop_limit'::text])))
);
CREATE TABLE public.tokens (
    token_hash text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    rights text NOT NULL,
    created_at double precision NOT NULL,
    expires_at double precision
);
CREATE TABLE public.workers (
    owner text NOT NULL COLLATE pg_catalog."C",
    queues text NOT NULL,
    seen_at double precision NOT NULL
);
ALTER TABLE ONLY public.inbox ALTER COLUMN number SET DEFAULT nextval('public.inbox_number_seq'::regclass);
COPY public.checkpoints (number, data) FROM stdin;
8	{"step":2}
\.
COPY public.inbox (number, task_id, sender, message_id, fingerprint, payload, hops, parent, root) FROM stdin;
1	a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f	agent-a	done	v1:995a07d46f5f74d86ba6926fa01ed3e5a2473156012734540bc07e5c9d3d6ef9	{"numbers":[2,3]}	0	\N	\N
2	125280e7e692d11bcd82336d821926eac08cbf6a123f5d81acfc707d315b7993	agent-a	refused	v1:d1d244929f71c22bde622e9d7abe7511e81a13f83f73cce214a4bc8cbf3bbb7b	{}	0	\N	\N
3	00077df8561bfb225ce65ea0dd787a468dc487056a0d200b3e120e60be506fa3	agent-a	failed	v1:a57b90229e52c0c29e5fd914326456028fca1bb457374ed5bb6cb6a9727ff8ef	{"n":1e+16}	0	\N	\N
4	5e3843b2b41d6bb544ec11d0ef63e75b8789528bc0f3c8652c0c07ad40f13144	agent-é	cancelled	v1:290cf6622799e33329f8bfd8c72815cb0c6e01f3071621308d3ee7a1872c1196	{"n":-0.0}	0	\N	\N
5	5fe2a322046a334e38fde8ffcfb0df78cd3123bdf9114e5b907b7dda3201e4cc	agent-a	expired	v1:a77563dcf1cb971abf2f89f857e91eb2918993db4b9ff4024d89fcc41e1c583d	{}	0	\N	\N
6	746290dbbf0aca5522deec556ae27a6dbce4cedd4d812301e42ec22c32523c43	agent-a	too many hops	v1:38c8f1a27c592d3b2ee1d6bc3fd29b9a1cf91d5a313520934613f5d263abb1b0	{}	1000000	\N	\N
7	5d41c7168b1d93ac08c4406f7709ab43d557f5d791be09e848e017863f8228aa	agent-a	later	v1:0e34d83198b70241c266e465479210cf0d3199f3f2837a1f1d1e628e676af521	{"again":true}	0	\N	\N
8	00179e4d2e52ccfda172776a48f0b4f768d4c8ae75f315e3c4c92882fcc71e0b	agent-a	running	v1:313aa846a286970bd84da2fad8ee25893560e8b17eba5259b7de34d1b83ebc4e	{"list":[null,true,{"a":"b"}]}	0	\N	\N
9	7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b	agent-a	waiting	v1:023a0427b5a1038eaa46111cf281ea26df5d1cc0e4b17b9ed5f399f784e65d7b	{"k":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}	0	\N	\N
10	9f75253dde7f2e08db50ad17fdff9b133d44cf720b8962c00699812e867ddcc9	agent-a	last	v1:df421b676d56b65b576a82eb0378f139d3f7d7fcf2602025e2ee93db66f59dfc	{}	0	\N	\N
11	a76943295ee9cb789af1c30831c5e7fff530b5e6eec6a313d7fcecce1259470a	agent-a	parent	v1:7052e7bb12331347b305325d74af290d7f626da3529341073b155d1ae70b7cad	{}	0	\N	\N
12	c1536ecbd836fc0f0b4b9299344414ef8a20136f98ddd97e4d611ff435bd1c61	agent-a	recovery:then:7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b:0	v1:83dc0b012bc27598f912b9643745eb00dfd0e2b6617d52c7b38a06070695f56e	{"part":1}	1	9	9
13	492c20d1ab7a9d454b51907236148f22c7a32a628fdceca1568574cd5132ec6d	agent-a	recovery:then:7083b0cef756c62a997f7828b5533ba15289734e7bf5cc16634fda99fc91ab9b:1	v1:772297c333c4fb28b28a44301646d5c29055860d3466a81df097cbbe79aed0b2	{"part":2}	1	9	9
14	b9d577d9df4e5f808eaf7c798c9f1ac46346c4f5a7afd7371fe4e3acb4717238	agent-a	recovery:retry:00077df8561bfb225ce65ea0dd787a468dc487056a0d200b3e120e60be506fa3:failed	v1:cc38624ef3f4684a58b162cc9e0777c13f45d595f112537a1d23fe757538057a	{"n":1e+16}	0	\N	3
\.
COPY public.journal (number, subject, fence, attempt, owner, claimed_at, ended_at, reason) FROM stdin;
4	cancel	1	1		1790000000	1790000000	cancelled by scheduler
7	task	1	1	worker-1	1790000002	1790000002	temporary
3	retry	1	1	ann	1790000002	1790000002	the tool is back
\.
COPY public.outbox (number, result, recipient, failing_since, state, available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error) FROM stdin;
1	{"sum":5,"text":"é 中 \\u0000 😀"}	agent-a	\N	sent	1790000000	1	1	dispatcher	1790000000	\N	1790000000	\N
2	null	agent-a	\N	dead	1790000000	1	1	dispatcher	1790000000	\N	1790000000	refused by the receiver
3	"the tool said no"	agent-a	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
4	"cancelled by scheduler"	agent-é	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
6	"hop budget reached"	agent-a	\N	pending	1790000000	0	0	\N	\N	\N	\N	\N
5	"deadline reached"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
9	"handed on"	agent-a	\N	pending	1790000002	0	0	\N	\N	\N	\N	\N
\.
COPY public.pauses (queue, owner, reason, paused_at) FROM stdin;
code	ann	the build is red	1790000002
\.
COPY public.receipts (reply_id, content_hash, payload, received_at) FROM stdin;
reply:a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f	c29d4c70ef00b632af0816bedd037dea2ae232e30fecf90376b5af69b2438109	{"kind":"result","result":{"sum":5,"text":"é 中 \\u0000 😀"},"status":"done","task_id":"a7923473d53b3ad5be421c3c79a08da65023146a30931d4d08c5e8f62bbc575f"}	1798149685.032694
\.
COPY public.recovery_version (version_num) FROM stdin;
0001
\.
COPY public.tasks (number, queue, priority, max_attempts, received_at, deadline, reply_to, resumes, state, available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error) FROM stdin;
1	default	0	3	1790000000	4000000000	agent-a	0	done	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N
2	default	0	3	1790000000	4000000000	agent-a	0	done	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N
3	default	0	1	1790000000	4000000000	agent-a	0	failed	1790000000	1	1	worker-2	1790000000	\N	1790000000	\N
4	default	0	3	1790000000	4000000000	agent-é	0	cancelled	1790000000	1	1	worker-1	1790000000	\N	1790000000	\N
6	default	0	3	1790000000	4000000000	agent-a	0	hop_limit	1790000000	0	0	\N	\N	\N	1790000000	\N
5	default	0	3	1790000000	1790000001	agent-a	0	expired	1790000000	0	0	\N	\N	\N	1790000002	\N
7	default	0	5	1790000002	4000000000	agent-a	-1	pending	1790000032	1	1	worker-1	1790000002	\N	\N	temporary
8	default	0	3	1790000002	4000000000	agent-a	0	running	1790000002	1	1	worker-3	1790000002	1790000062	\N	\N
10	default	0	2	1790000002	4000000000	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N
11	default	0	3	1790000002	4000000000	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N
12	review	0	3	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N
13	review	0	3	1790000002	1790604862	agent-a	0	pending	1790000062	0	0	\N	\N	\N	\N	\N
9	default	0	3	1790000002	4000000000	agent-a	0	done	1790000002	1	1	worker-4	1790000002	\N	1790000002	\N
14	default	0	1	1790000002	1790604802	agent-a	0	pending	1790000002	0	0	\N	\N	\N	\N	\N
\.
COPY public.tokens (token_hash, name, rights, created_at, expires_at) FROM stdin;
dc9f0a4606d543cfcbdbc070b6858fbdd2ef63eb3f3cab983d7bb7a467eee47f	agent-a	{"sends_to": ["code"], "works_on": ["default"], "operates": false}	1790000002	\N
\.
COPY public.workers (owner, queues, seen_at) FROM stdin;
worker-3	["default"]	1790000002
\.
SELECT pg_catalog.setval('public.inbox_number_seq', 14, true);
ALTER TABLE ONLY public.checkpoints
    ADD CONSTRAINT pk_checkpoints PRIMARY KEY (number);
ALTER TABLE ONLY public.inbox
    ADD CONSTRAINT pk_inbox PRIMARY KEY (number);
ALTER TABLE ONLY public.journal
    ADD CONSTRAINT pk_journal PRIMARY KEY (number, subject, fence);
ALTER TABLE ONLY public.outbox
    ADD CONSTRAINT pk_outbox PRIMARY KEY (number);
ALTER TABLE ONLY public.pauses
    ADD CONSTRAINT pk_pauses PRIMARY KEY (queue);
ALTER TABLE ONLY public.receipts
    ADD CONSTRAINT pk_receipts PRIMARY KEY (reply_id);
ALTER TABLE ONLY public.tasks
    ADD CONSTRAINT pk_tasks PRIMARY KEY (number);
ALTER TABLE ONLY public.tokens
    ADD CONSTRAINT pk_tokens PRIMARY KEY (token_hash);
ALTER TABLE ONLY public.workers
    ADD CONSTRAINT pk_workers PRIMARY KEY (owner);
ALTER TABLE ONLY public.recovery_version
    ADD CONSTRAINT recovery_version_pkc PRIMARY KEY (version_num);
CREATE INDEX ix_inbox_root ON public.inbox USING btree (root) WHERE (root IS NOT NULL);
CREATE UNIQUE INDEX ix_inbox_task_id ON public.inbox USING btree (task_id);
CREATE INDEX ix_outbox_claimable ON public.outbox USING btree (available_at, number) WHERE (state = 'pending'::text);
CREATE INDEX ix_outbox_lease ON public.outbox USING btree (lease_until) WHERE (state = 'sending'::text);
CREATE INDEX ix_outbox_recipient ON public.outbox USING btree (recipient, available_at, number) WHERE (state = 'pending'::text);
CREATE INDEX ix_tasks_claimable ON public.tasks USING btree (queue, priority DESC, available_at, number) WHERE (state = 'pending'::text);
CREATE INDEX ix_tasks_overdue ON public.tasks USING btree ((
CASE
    WHEN (lease_until < deadline) THEN lease_until
    ELSE deadline
END)) WHERE (state = ANY (ARRAY['pending'::text, 'running'::text]));
