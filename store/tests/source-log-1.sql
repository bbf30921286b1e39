-- Installs the triggers of Weft on PostgreSQL 14 or later. It is safe to run again.
DO $weft$
DECLARE
  names name[];
  roots oid[];
  trees text[];
  failure text;
  step record;
  member regclass;
  refusal text;
  remedy text;
  can_commit boolean;
  attempt integer;
  deadline timestamptz;
  own_timeout text := current_setting('lock_timeout');
  deadlock interval := current_setting('deadlock_timeout');
  started timestamptz := clock_timestamp();
  is_blocking boolean;
  sees_locks boolean := has_table_privilege('pg_locks', 'SELECT')
    AND has_function_privilege('pg_lock_status()', 'EXECUTE')
    AND has_function_privilege('pg_blocking_pids(int)', 'EXECUTE');
BEGIN
  SELECT array_agg(trigger_name), array_agg(root), array_agg(tree::text), min(problem)
  INTO names, roots, trees, failure FROM (
    SELECT trigger_name, c.oid AS root, tree, CASE
      WHEN c.oid IS NULL THEN concat('the table ', title,
        ' does not exist; create it, or correct its schema and name, which are case-sensitive')
      WHEN EXISTS (SELECT FROM pg_class WHERE oid = ANY (tree) AND relkind NOT IN ('r', 'p'))
        THEN concat(title, ' is a view, or has rows that change without a trigger; ',
          'map the tables that store its rows, or for a materialized view a table that each ',
          'transaction with a REFRESH also writes')
      ELSE (
        SELECT concat('the column ', quote_ident(wanted), ' of ', title, CASE
          WHEN attname IS NULL
            THEN ' does not exist; correct the template, whose names are case-sensitive'
          WHEN attgenerated = 'v' THEN ' is virtual; use a stored column'
          ELSE concat(' has the unsupported type ', format_type(atttypid, atttypmod),
            '; use an integer, text, varchar, uuid, enum, date or boolean column, or a constant tag')
          END)
        FROM unnest(column_names) wanted
        LEFT JOIN pg_attribute ON attrelid = c.oid AND attname = wanted AND attnum > 0
        WHERE attgenerated = 'v' OR NOT EXISTS (
          WITH RECURSIVE bases (id) AS (
            SELECT atttypid UNION SELECT typbasetype FROM pg_type, bases WHERE oid = id)
          SELECT FROM pg_type, bases WHERE oid = id AND (typtype = 'e'
            OR oid = ANY ('{int2,int4,int8,text,varchar,uuid,date,bool}'::regtype[])))
        ORDER BY wanted LIMIT 1)
      END AS problem
    FROM (VALUES
      ('weft_b526ef5c5614f88d'::name, 'public'::name, 'users'::name, ARRAY['id', 'team_id']::name[])
    ) m (trigger_name, schema_name, table_name, column_names)
    LEFT JOIN pg_namespace n ON nspname = schema_name
    LEFT JOIN pg_class c ON relnamespace = n.oid AND relname = table_name,
    LATERAL (
      WITH RECURSIVE members (id) AS (
        SELECT c.oid UNION SELECT inhrelid FROM pg_inherits, members WHERE inhparent = id)
      SELECT array_agg(id) AS tree,
        concat(quote_ident(schema_name), '.', quote_ident(table_name)) AS title
      FROM members
    ) family
  ) mapped;
  IF failure IS NOT NULL THEN
    RAISE EXCEPTION USING MESSAGE = failure;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'weft_source') THEN
    CREATE PUBLICATION weft_source;
  END IF;
  IF to_regnamespace('weft_source') IS NULL THEN
    CREATE SCHEMA weft_source;
  ELSIF NOT has_schema_privilege('weft_source', 'CREATE') THEN
    RAISE EXCEPTION USING MESSAGE = concat('another role owns the schema weft_source; as that role, ',
      'run GRANT CREATE ON SCHEMA weft_source TO ', quote_ident(current_user));
  END IF;
  IF to_regclass('weft_source.skipped') IS NULL THEN
    CREATE SEQUENCE weft_source.skipped;
  END IF;
  GRANT USAGE ON SCHEMA weft_source TO PUBLIC;
  GRANT USAGE, SELECT ON SEQUENCE weft_source.skipped TO PUBLIC;

  FOR step IN SELECT * FROM (VALUES
    ('weft_b526ef5c5614f88d', $function$
  DECLARE
    budget bigint := nullif(pg_catalog.current_setting('weft_source.weft_b526ef5c5614f88d', true), '');
    payload pg_catalog.bytea;
    nothing pg_catalog.bytea;
    written pg_catalog.pg_lsn;
  BEGIN
    IF budget <= 0 THEN
      RETURN NULL;
    END IF;
    BEGIN
      payload := pg_catalog.convert_to(pg_catalog.json_build_array(TG_OP, OLD."id", OLD."team_id", NEW."id", NEW."team_id")::pg_catalog.text, 'UTF8');
      budget := pg_catalog.set_config('weft_source.weft_b526ef5c5614f88d', coalesce(pg_catalog.pg_logical_emit_message(
        true, '', nothing)::pg_catalog.text, (coalesce(budget, 1048576) - 88
        - pg_catalog.octet_length(payload))::pg_catalog.text, '0'), true);
    EXCEPTION WHEN OTHERS THEN
      BEGIN
        EXECUTE 'SELECT pg_catalog.convert_to(pg_catalog.json_build_array($3, ($1)."id", ($1)."team_id", ($2)."id", ($2)."team_id")::pg_catalog.text, ''UTF8'')'
        INTO payload USING OLD, NEW, TG_OP;
      EXCEPTION WHEN OTHERS THEN NULL;
      END;
      BEGIN
        budget := pg_catalog.set_config('weft_source.weft_b526ef5c5614f88d', coalesce(pg_catalog.pg_logical_emit_message(
        true, '', nothing)::pg_catalog.text, (coalesce(budget, 1048576) - 88
        - pg_catalog.octet_length(payload))::pg_catalog.text, '0'), true);
      EXCEPTION WHEN OTHERS THEN
        BEGIN
          PERFORM pg_catalog.pg_try_advisory_xact_lock_shared(2003134068, 1),
            pg_catalog.nextval('weft_source.skipped');
        EXCEPTION WHEN OTHERS THEN NULL;
        END;
        RETURN NULL;
      END;
    END;
    written := pg_catalog.pg_logical_emit_message(true, 'weft_b526ef5c5614f88d',
      CASE WHEN budget > 0 THEN payload ELSE '' END);
    RETURN NULL;
  END
  $function$)) functions (name, body)
    WHERE NOT EXISTS (SELECT FROM pg_proc
      WHERE oid = to_regproc(concat('weft_source.', name)) AND prosrc = body)
  LOOP
    EXECUTE concat('CREATE OR REPLACE FUNCTION weft_source.', step.name,
      '() RETURNS trigger LANGUAGE plpgsql AS ', quote_literal(step.body));
  END LOOP;

  BEGIN
    EXECUTE 'DO ''BEGIN COMMIT; END''';
  EXCEPTION WHEN invalid_transaction_termination THEN refusal := SQLERRM;
  END;
  BEGIN
    COMMIT;
  EXCEPTION WHEN invalid_transaction_termination THEN can_commit := SQLERRM <> refusal;
  END;
  remedy := CASE WHEN can_commit THEN 'end its long transactions (see xact_start in pg_stat_activity)'
    ELSE 'run this script outside a transaction, where it locks one table at a time' END;
  FOR step IN
    SELECT array_agg(relation::regclass ORDER BY name, is_child) AS members,
      string_agg(command, '; ' ORDER BY name, is_child) AS commands
    FROM (
      SELECT name::text, c.oid, c.oid <> root, concat(
        CASE WHEN c.oid = root OR NOT relispartition THEN concat('CREATE OR REPLACE TRIGGER ', name,
          ' AFTER INSERT OR UPDATE OR DELETE ON ', c.oid::regclass,
          ' FOR EACH ROW EXECUTE FUNCTION weft_source.', name, '(); ') END,
        'ALTER TABLE ', c.oid::regclass, ' ENABLE ALWAYS TRIGGER ', name)
      FROM unnest(names, roots, trees) mapped (name, root, tree)
      JOIN pg_class c ON c.oid = ANY (tree::oid[])
      WHERE cardinality(tree::oid[]) > (SELECT count(*) FROM pg_trigger
        WHERE tgrelid = ANY (tree::oid[]) AND tgname = name AND tgenabled = 'A'
          AND tgfoid = to_regproc(concat('weft_source.', name)) AND tgtype = 29 AND tgqual IS NULL AND tgattr::text = '')
    ) work (name, relation, is_child, command)
    GROUP BY CASE WHEN can_commit THEN name END
  LOOP
    attempt := 0;
    LOOP
      attempt := attempt + 1;
      BEGIN
        deadline := clock_timestamp() + deadlock + interval '1 s';
        FOR pass IN 1..2 LOOP
          FOREACH member IN ARRAY step.members LOOP
            PERFORM set_config('lock_timeout',
              greatest(1, extract(epoch FROM deadline - clock_timestamp()) * 1000)::int::text, true);
            BEGIN
              EXECUTE concat('LOCK TABLE ONLY ', member, ' IN ',
                CASE pass WHEN 1 THEN 'SHARE UPDATE EXCLUSIVE' ELSE 'SHARE ROW EXCLUSIVE' END, ' MODE');
            EXCEPTION WHEN insufficient_privilege THEN NULL;
            END;
          END LOOP;
          EXIT WHEN pass = 2;
          -- Each attempt blocks the tables for 100 ms, or for up to 500 ms after many failures.
          deadline := clock_timestamp() + least(interval '10 ms' * greatest(10, attempt - 10),
            interval '500 ms', deadlock / 2, nullif(own_timeout, '0')::interval / 2);
          CONTINUE WHEN NOT sees_locks;
          IF EXISTS (SELECT FROM pg_locks WHERE waitstart + deadlock
            BETWEEN clock_timestamp() - deadlock / 10 AND deadline + deadlock / 10)
          THEN
            RAISE lock_not_available;
          END IF;
        END LOOP;
        EXECUTE step.commands;
        EXIT;
      EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        is_blocking := NOT can_commit;
        IF is_blocking AND sees_locks THEN
          is_blocking := EXISTS (SELECT FROM pg_locks
            WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
        END IF;
        IF clock_timestamp() - started > (CASE WHEN is_blocking
          THEN coalesce(nullif(own_timeout, '0'), '3 s') ELSE '10 min' END)::interval
        THEN
          RAISE EXCEPTION USING MESSAGE = concat('cannot lock ', member, '; ', remedy);
        ELSIF attempt = 20 THEN
          RAISE NOTICE USING MESSAGE = concat('waiting to lock ', member, '; if this lasts, ', remedy);
        END IF;
      END;
      PERFORM pg_sleep(least(attempt * 0.02, CASE WHEN can_commit THEN 2 ELSE 0.5 END)
        * (0.5 + random()));
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);
    IF can_commit THEN
      COMMIT;
    END IF;
  END LOOP;
END
$weft$;
