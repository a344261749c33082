//! The functions and operators of `aclitem`.

use super::call::{Body, Builtin, Call, invalid, scalar};
use super::json::rows;
use crate::acl::{Item, Privileges};
use crate::{Result, Value, budget};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("=(aclitem, aclitem) bool", |c| {
        Ok(Value::Bool(c.text(0)? == c.text(1)?))
    }),
    scalar("@> aclcontains(_aclitem, aclitem) bool", |c| {
        let part = Item::parse(c.text(1)?, c.context)?;
        let covers = |it: &Item| {
            part == Item {
                granted: it.granted & part.granted,
                options: it.options & part.options,
                ..*it
            }
        };
        Ok(Value::Bool(items(c)?.iter().any(covers)))
    })
    .stable(),
    scalar("makeaclitem(oid, oid, text, bool) aclitem", |c| {
        let granted = Privileges::by_name(c.text(2)?)
            .ok_or_else(|| invalid("unrecognized privilege type"))?;
        let item = Item {
            grantee: c.int(0)? as u32,
            grantor: c.int(1)? as u32,
            granted,
            options: granted.only_if(c.bool(3)?),
        };
        Ok(item.value(c.context))
    })
    .stable(),
    Builtin::new(
        "aclexplode(_aclitem) grantor:oid, grantee:oid, privilege_type:text, is_grantable:bool",
        Body::Table(|c| rows(&mut items(c)?.iter().flat_map(explode))),
    )
    .stable(),
];

fn items(c: &Call<'_>) -> Result<Vec<Item>> {
    let parse = |value: &Value| {
        budget::spend(budget::STEP)
            .and_then(|()| Item::parse(value.as_str().unwrap_or_default(), c.context))
    };
    c.array(0)?.iter().map(parse).collect()
}

fn explode(item: &Item) -> impl Iterator<Item = Result<Vec<Value>>> {
    item.granted.each().map(|(privilege, _, name)| {
        Ok(vec![
            Value::Int(item.grantor.into()),
            Value::Int(item.grantee.into()),
            Value::text(name),
            Value::Bool(item.options.has(privilege)),
        ])
    })
}
