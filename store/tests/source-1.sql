-- Installs the triggers of Weft on PostgreSQL 14 or later. It is safe to run again.
DO $weft$
DECLARE
  mapped record;
  member record;
BEGIN
  IF current_setting('max_prepared_transactions') <> '0' THEN
    RAISE WARNING 'two-phase commit is enabled, and PREPARE TRANSACTION fails after a write to a table with these triggers; map only tables that prepared transactions do not write';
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

  CREATE OR REPLACE FUNCTION weft_source.weft_a5425aee3c05e5bf() RETURNS trigger
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $function$
  DECLARE
    budget bigint := nullif(current_setting('weft_source.weft_a5425aee3c05e5bf', true), '')::bigint;
    old_row text;
    new_row text;
  BEGIN
    IF budget <= 0 THEN
      RETURN NULL;
    END IF;
    BEGIN
      IF budget IS NOT NULL OR pg_notification_queue_usage() < 0.1 THEN
        BEGIN
          old_row := json_build_array(OLD."id", OLD."team_id")::text;
          new_row := json_build_array(NEW."id", NEW."team_id")::text;
        EXCEPTION WHEN OTHERS THEN
          BEGIN
            EXECUTE 'SELECT json_build_array(($1)."id", ($1)."team_id")::text, json_build_array(($2)."id", ($2)."team_id")::text'
            INTO old_row, new_row USING OLD, NEW;
          EXCEPTION WHEN OTHERS THEN NULL;
          END;
        END;
        budget := least(budget, 1048576, 8 * current_setting('max_notify_queue_pages', true)::bigint)
          - 88 - octet_length(old_row) - octet_length(new_row);
        IF budget > 0 AND greatest(octet_length(old_row), octet_length(new_row)) < 8000 THEN
          PERFORM pg_notify('weft_a5425aee3c05e5bf', CASE TG_OP WHEN 'INSERT' THEN new_row ELSE old_row END),
            pg_notify('weft_a5425aee3c05e5bf', CASE TG_OP WHEN 'DELETE' THEN old_row ELSE new_row END),
            set_config('weft_source.weft_a5425aee3c05e5bf', budget::text, true);
        ELSE
          PERFORM pg_notify('weft_a5425aee3c05e5bf', ''), set_config('weft_source.weft_a5425aee3c05e5bf', '0', true);
        END IF;
        RETURN NULL;
      END IF;
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    BEGIN
      PERFORM pg_try_advisory_xact_lock_shared(2003134068, 1), nextval('weft_source.skipped');
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    RETURN NULL;
  END
  $function$;

  FOR mapped IN
    SELECT trigger_name, c.oid AS root, tree, CASE
      WHEN c.oid IS NULL THEN concat('the table ', title,
        ' does not exist; create it, or correct its schema and name, which are case-sensitive')
      WHEN EXISTS (SELECT FROM pg_class WHERE oid = ANY (tree) AND relkind NOT IN ('r', 'p'))
        THEN concat(title, ' is a view, or has rows that change without a trigger; ',
          'map the tables that store its rows')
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
      ('weft_a5425aee3c05e5bf'::name, 'public'::name, 'users'::name, ARRAY['id', 'team_id']::name[])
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
  LOOP
    IF mapped.problem IS NOT NULL THEN
      RAISE EXCEPTION USING MESSAGE = mapped.problem;
    END IF;
    FOR member IN
      SELECT oid::regclass AS name, relispartition AND oid <> mapped.root AS has_clone
      FROM pg_class WHERE oid = ANY (mapped.tree) ORDER BY has_clone
    LOOP
      IF NOT member.has_clone THEN
        EXECUTE concat('CREATE OR REPLACE TRIGGER ', mapped.trigger_name,
          ' AFTER INSERT OR UPDATE OR DELETE ON ', member.name,
          ' FOR EACH ROW EXECUTE FUNCTION weft_source.', mapped.trigger_name, '()');
      END IF;
      EXECUTE concat('ALTER TABLE ', member.name, ' ENABLE ALWAYS TRIGGER ', mapped.trigger_name);
    END LOOP;
  END LOOP;
END
$weft$;
