//! What PostgreSQL has and this crate lacks. A call of it is 0A000, where a mistake is 42883.

use crate::Type;

const PREFIXES: &str = "pg_ _pg_ has_ ts_ txid_ lo_ inet_ range_ enum_ regr_ jsonb_path_ xml \
    xpath to_reg json_populate_ jsonb_populate_ json_to_ jsonb_to_ query_to_ table_to_ \
    pgp_ uuid_generate_ uuid_ns_";

const FUNCTIONS: &str = "abbrev aclexplode acosd area array_fill array_to_tsvector \
    asind atan2d atand bit_count box broadcast center circle convert corr cosd \
    cotd covar_pop covar_samp cume_dist current_query current_time daterange \
    dense_rank diameter first_value get_bit grouping height hostmask \
    int4range int8range is_normalized isempty json_object json_strip_nulls jsonb_object \
    jsonb_set_lax lag last_value lead line lower_inc lower_inf lseg netmask \
    normalize npoints nth_value ntile numrange overlaps parse_ident path \
    percent_rank phraseto_tsquery plainto_tsquery point polygon \
    radius rank regexp_instr row_number row_security_active set_bit set_masklen \
    setseed setweight sind strip tand timeofday timetz \
    to_ascii to_number to_tsquery to_tsvector tsrange tstzrange unistr upper_inc upper_inf \
    websearch_to_tsquery width hashtextextended hashint4 hashint8 string_to_table \
    armor crypt dearmor decrypt decrypt_iv encrypt encrypt_iv gen_salt hmac uuid_nil";

pub(super) fn is_function(name: &str, arguments: &[Type]) -> bool {
    match (name, arguments) {
        ("timezone", [_, Type::TIME]) => true,
        ("width_bucket", [_, array]) => array.element().is_some(),
        ("regexp_replace" | "regexp_substr" | "regexp_count", _) => arguments.contains(&Type::INT4),
        _ => {
            FUNCTIONS.split(' ').any(|missing| missing == name)
                || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
        }
    }
}

pub(super) fn is_operator(name: &str, arguments: &[Type]) -> bool {
    match name {
        "@@" | "@@@" | "@?" | "~<~" | "~<=~" | "~>~" | "~>=~" => true,
        "~~" | "!~~" => arguments.contains(&Type::BYTEA),
        _ => false,
    }
}
