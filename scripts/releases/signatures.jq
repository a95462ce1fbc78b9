# Turns rustdoc's JSON into a line for each public item of a crate, with its signature.
#
# Lines have no modules and no names of parameters, so they stay when code moves; paths.jq covers the modules.
# With `--argjson hidden false`, it leaves out hidden items, unless they are former names.

.index as $index | .paths as $paths | $index[.root | tostring] as $root |

def item: $index[tostring] // empty;
def list(each): [.[] | each] | join(", ");
def around($open; $close): if . == "" then . else $open + . + $close end;
def kind: .inner | if type == "string" then . else keys[0] end;

# Types contain bounds and arguments, which contain types. So one function writes all of them, by their kind.
def text:
  def bounds: map(text) | sort | join(" + ");
  def path:
    ($paths[.id | tostring].path // (.path | split("::"))) as $names
    | (if $names[0] | test("^(outbox_|crate$|super$)") or ($names | length) == 1 then "" else $names[0] + "::" end)
      + $names[-1] + (.args // "" | text);
  def binding: if .equality then " = " + (.equality | text) else ": " + (.constraint | bounds) end;
  if type == "string" then .
  elif .generic or .primitive or .lifetime or .outlives then .[]
  elif .type then .type | text
  elif .const or .constant then .[].expr
  elif .resolved_path then .resolved_path | path
  elif .tuple then "(\(.tuple | list(text)))"
  elif .slice then "[\(.slice | text)]"
  elif .array then "[\(.array.type | text); \(.array.len)]"
  elif .borrowed_ref then
    .borrowed_ref | "&\(.lifetime // "" | around(""; " "))\(if .is_mutable then "mut " else "" end)\(.type | text)"
  elif .impl_trait then "impl " + (.impl_trait | bounds)
  elif .dyn_trait then .dyn_trait | "dyn " + ([(.traits[].trait | path), (.lifetime // empty)] | sort | join(" + "))
  elif .qualified_path then .qualified_path | "\(.self_type | text)::\(.name)"
  elif .function_pointer then .function_pointer.sig | "fn" + ({ parenthesized: { inputs: [.inputs[][1]], output } } | text)
  elif .trait_bound then .trait_bound | (if .modifier == "maybe" then "?" else "" end) + (.trait | path)
  elif .use then "use<\(.use | list(.[]))>"
  elif .parenthesized then .parenthesized | "(\(.inputs | list(text)))\(.output // "" | text | around(" -> "; ""))"
  elif .angle_bracketed then
    .angle_bracketed | [(.args[] | text), (.constraints[] | .name + (.binding | binding))] | join(", ") | around("<"; ">")
  else error("signatures.jq doesn't know \(keys); add it to `text`")
  end;

def bounds: map(text) | sort | join(" + ") | around(": "; "");

# A type with a default can be left out, so a new one changes no line.
def parameters:
  [.params[] | select(.kind.type | .is_synthetic or .default | not) | .name] | join(", ") | around("<"; ">");

# Bounds give the same text beside their parameter and after `where`.
def conditions:
  [ (.params[] | select(.kind.type | .is_synthetic | not) | .name as $name | .kind.type.bounds[]? | "\($name): \(text)"),
    (.where_predicates[].bound_predicate // empty | (.type | text) as $name | .bounds[] | "\($name): \(text)")
  ] | unique | join(", ") | around(" where "; "");

def is_former_name: .deprecation or ("\(.span.filename) \(.inner.use.source?)" | contains("compat"));
def is_listed:
  (.visibility == "public" or .visibility == "default")
  and ($hidden or is_former_name or (.attrs | tostring | contains("doc(hidden)") | not));
def is_exhaustive: .attrs | tostring | contains("non_exhaustive") | not;

# Users' code names all of these, so one more breaks it. Hidden ones count too.
def complete($name; $what): "all \($what) of \($name): \(map(.name) | sort | join(", "))";

def member($name):
  (.inner[kind] | if type == "object" then . else {} end) as $it
  | if kind == "function" then
      ($it.sig | { parenthesized: { inputs: [.inputs[][1]], output } } | text) as $signature
      | "\(if $it.header.is_async then "async " else "" end)fn \($name)\($it.generics | parameters)\($signature)\($it.generics | conditions)",
        (select($it.header.is_const) | "const fn \($name)")
    elif kind == "struct_field" then "field \($name): \($it | text)"
    elif kind == "assoc_type" then "type \($name)\($it.bounds | bounds)\($it.type // "" | text | around(" = "; ""))"
    elif kind == "type_alias" then "type \($name)\($it.generics | parameters) = \($it.type | text)"
    elif kind | test("const|static") then "const \($name): \($it.type | text)"
    elif kind == "proc_macro" then "macro \($name)", "attribute \($it.helpers[]) of \($name)"
    else "\(kind) \($name)"
    end;

def members($owner): .[] | item | select(is_listed) | member("\($owner)::\(.name)");

def fields($name):
  (.inner[kind].kind | if type == "string" then [] else .plain.fields // .struct.fields // .tuple end) as $ids
  | [$ids[] | item] as $fields
  | ($ids | members($name)),
    (select(is_exhaustive and ($fields | length) == ($ids | length) and all($fields[]; .visibility == "public" or .visibility == "default"))
     | $fields | complete($name; "fields"));

# Blanket implementations follow from the others. Users can't name the traits that are left out.
def implementations($owner):
  .[] | item | select(is_listed) | .inner.impl | select(.blanket_impl == null and (.is_negative | not))
  | (" in impl \(.for | text)\(.generics | conditions)" | if contains("<") then . else "" end) as $for
  | if .trait == null then (.items | members($owner)) + $for
    else
      ({ resolved_path: .trait } | text) as $trait
      | select($trait | test("^core::(Freeze|UnsafeUnpin|StructuralPartialEq|TrivialClone)$") | not)
      # The conditions of an automatic trait name the private fields.
      | "impl \($owner): \($trait) for \(.for | text)\(if .is_synthetic then "" else .generics | conditions end)",
        (.items | map(select(item | kind == "assoc_type")) | members("<\($owner) as \($trait)>"))
    end;

def is_required: .inner[kind] | .has_body == false or (has("bounds") and .type == null) or (has("value") and .value == null);

def lines($name):
  .inner[kind] as $it
  | if kind == "struct" then
      "struct \($name)\($it.generics | parameters)\($it.generics | conditions)", fields($name), ($it.impls | implementations($name))
    elif kind == "enum" then
      "enum \($name)\($it.generics | parameters)\($it.generics | conditions)",
      (select(is_exhaustive) | [$it.variants[] | item] | complete($name; "variants")),
      ($it.variants[] | item | select(is_listed) | "\($name)::\(.name)" as $variant |
       if .inner.variant.kind == "plain" then "variant \($variant)"
       else "variant \($variant) with fields", fields($variant)
       end),
      ($it.impls | implementations($name))
    elif kind == "trait" then
      "trait \($name)\($it.generics | parameters)\($it.bounds | bounds)\($it.generics | conditions)",
      (select($it.is_dyn_compatible) | "dyn \($name)"),
      ([$it.items[] | item | select(is_required)] | complete($name; "required items")),
      ($it.items | members($name)),
      ($it.implementations | implementations($name))
    else member($name)
    end;

# The items that can be named below a module, each with the name under which it is exported.
def exported($above):
  .id as $id | select($above | index([$id]) | not)
  | .inner.module.items[] | item | select(.visibility == "public" and is_listed)
  | if .inner.use.is_glob then .inner.use.id | item
    elif .inner.use then .inner.use as $use | $use.id | item | select(is_listed) | .name = $use.name
    else .
    end
  | if .inner.module then exported($above + [$id]) else . end;

[$root | exported([])] | unique_by([.id, .name])[] | lines("\($root.name)::\(.name)")
