//! Lists public names by the paths that programs use, so that moving code does not change them.
//!
//! Each public path of an item is a name. Members appear once, under their type's *preferred* path:
//! a documented one, in the first crate by name, with the fewest segments. A module ends in `::`,
//! and a field follows a dot.

use std::cell::Cell;
use std::collections::BTreeMap;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::{Attribute, ImplItem, Item, TraitItem, Type, TypeParamBound, UseTree, Visibility};

use crate::source::{Segments, attributes_and_name, is_test_only};

/// Whether each name is hidden from the documentation.
pub(super) type Surface = BTreeMap<String, bool>;
/// Returns the text of a file, if it exists.
type Read<'a> = &'a dyn Fn(&str) -> Option<String>;
/// Suffixes such as `::get` and `.len`, and whether each is hidden.
type Members = Vec<(String, bool)>;

/// Lists the crates, given as pairs of name and source directory, with all features.
pub(super) fn list(crates: &[(&str, &str)], read: Read<'_>) -> Surface {
    let (mut index, mut exports) = (Index::default(), Vec::new());
    for (name, directory) in crates {
        let file = parse(read(&format!("{directory}/lib.rs")), directory);
        index.add_module(&format!("{name}::"), directory, &file.items, read);
    }
    for root in crates.iter().map(|(name, _)| format!("{name}::")) {
        index.export(&root, &root, false, &mut exports);
    }
    exports.sort_by_cached_key(|(path, is_hidden, _)| {
        (*is_hidden, root_of(path).replace(':', ""), path.matches("::").count(), path.clone())
    });
    let mut preferred = BTreeMap::new();
    for (path, is_hidden, item) in &exports {
        preferred.entry(item).or_insert_with(|| (path.clone(), *is_hidden));
    }

    let mut names: Members = exports.iter().map(|it| (it.0.clone(), it.1)).collect();
    for (module, owner, members) in index.members.iter().filter(|it| !it.2.is_empty()) {
        let items = index.resolve(module, owner);
        assert!(!items.is_empty(), "cannot find the type {owner:?} of an `impl` in {module}");
        for (path, is_hidden) in items.iter().filter_map(|item| preferred.get(item)) {
            names.extend(members.iter().map(|it| (format!("{path}{}", it.0), it.1 || *is_hidden)));
        }
    }
    // The last duplicate wins, so a name that is documented under any `cfg` counts as documented.
    names.sort_by_key(|(_, is_hidden)| !is_hidden);
    names.into_iter().collect()
}

/// Modules and items by the path of their definition, such as `weft::cache::` for a module.
#[derive(Default)]
struct Index {
    bindings: BTreeMap<String, Vec<Binding>>,
    /// Whether each `pub` item is itself hidden.
    public: BTreeMap<String, bool>,
    /// The members of a type, after a module and the type's path in that module.
    members: Vec<(String, Segments, Members)>,
    /// The members in the body of each macro.
    macros: BTreeMap<String, Members>,
}

/// A name in a module, or `*` for a glob.
struct Binding {
    name: String,
    /// The imported path, or `None` for a definition.
    import: Option<Segments>,
    is_public: bool,
    is_hidden: bool,
    /// Stops the recursion on circular imports.
    is_resolving: Cell<bool>,
}

impl Index {
    fn add_module(&mut self, module: &str, directory: &str, items: &[Item], read: Read<'_>) {
        self.bindings.entry(module.into()).or_default();
        for item in items.iter().filter(|item| !is_test_only(attributes_and_name(item).0)) {
            let (attributes, name) = attributes_and_name(item);
            let name = name.map(ToString::to_string).unwrap_or_default();
            let (is_public, is_hidden) = (is_public(item), hides(attributes));
            match item {
                Item::Mod(item) => {
                    let directory = format!("{directory}/{name}");
                    let load = || {
                        let text = read(&format!("{directory}.rs"));
                        parse(text.or_else(|| read(&format!("{directory}/mod.rs"))), &directory)
                    };
                    let file = item.content.is_none().then(load);
                    let (inner, items) = match &file {
                        Some(file) => (&file.attrs, &file.items),
                        None => (&item.attrs, &item.content.as_ref().expect("a body").1),
                    };
                    if !is_test_only(inner) {
                        let is_hidden = is_hidden || hides(inner);
                        self.bind(module, format!("{name}::"), None, is_public, is_hidden);
                        self.add_module(&format!("{module}{name}::"), &directory, items, read);
                    }
                }
                Item::Use(item) => {
                    for (name, path) in imports(&item.tree, &[]) {
                        self.bind(module, name, Some(path), is_public, is_hidden);
                    }
                }
                Item::Impl(block) => {
                    let members = members(item).into_iter().map(|it| (it.0, it.1 || is_hidden));
                    self.members.push((module.into(), path_of(&block.self_ty), members.collect()));
                }
                Item::Macro(item) => self.add_macro(module, item),
                _ => {
                    self.members.push((module.into(), vec![name.clone()], members(item)));
                    self.bind(module, name, None, is_public, is_hidden);
                }
            }
        }
    }

    /// Macros are not expanded, so each one that generates public items needs a case here.
    fn add_macro(&mut self, module: &str, item: &syn::ItemMacro) {
        let tokens = item.mac.tokens.clone();
        if let Some(name) = item.ident.as_ref().map(ToString::to_string) {
            let members = members_in(tokens);
            if item.attrs.iter().any(|attribute| attribute.path().is_ident("macro_export")) {
                self.bind(&root_of(module), format!("{name}!"), None, true, hides(&item.attrs));
            } else if !["codes", "metrics", "name_type"].contains(&&*name) {
                assert!(members.is_empty(), "`{name}!` generates public items; see `add_macro`");
            }
            self.macros.insert(name, members.into_iter().filter(|it| !it.0.is_empty()).collect());
            return;
        }
        // The first word of each row, where the rows end in `separator`.
        let rows = |separator: char| -> Vec<String> {
            let tokens: Vec<_> = tokens.clone().into_iter().collect();
            let rows =
                tokens.split(|it| matches!(it, TokenTree::Punct(it) if it.as_char() == separator));
            let words =
                rows.filter_map(|row| row.iter().find(|it| matches!(it, TokenTree::Ident(_))));
            words.map(ToString::to_string).collect()
        };
        let name = item.mac.path.get_ident().map(ToString::to_string).unwrap_or_default();
        let (items, fields) = match &*name {
            "codes" => (rows(','), Vec::new()),
            "metrics" => (vec!["Metrics".into()], rows(';')),
            "name_type" => (rows(';'), Vec::new()),
            _ => return,
        };
        for item in items {
            let fields = fields.iter().map(|field| (format!(".{field}"), false));
            let members = fields.chain(self.macros[&name].clone()).collect();
            self.members.push((module.into(), vec![item.clone()], members));
            self.bind(module, item, None, true, false);
        }
    }

    fn bind(
        &mut self,
        module: &str,
        name: String,
        import: Option<Segments>,
        is_public: bool,
        is_hidden: bool,
    ) {
        if is_public && import.is_none() {
            self.public.insert(format!("{module}{name}"), is_hidden);
        }
        let binding = Binding { name, import, is_public, is_hidden, is_resolving: false.into() };
        self.bindings.entry(module.into()).or_default().push(binding);
    }

    /// Adds each public path below `prefix`, whether it is hidden, and the item that it names.
    fn export(
        &self,
        module: &str,
        prefix: &str,
        is_hidden: bool,
        out: &mut Vec<(String, bool, String)>,
    ) {
        for binding in self.bindings[module].iter().filter(|it| it.is_public && it.name != "_") {
            let (name, is_hidden) =
                (binding.name.trim_end_matches(':'), is_hidden || binding.is_hidden);
            let mut items = self.follow(module, binding);
            // An import of a function can also match a private module of that name.
            items.retain(|item| name == "*" || self.public.contains_key(item));
            if items.is_empty() {
                assert!(name != "*", "cannot list the names of a glob in {module}");
                out.push((format!("{prefix}{name}"), is_hidden, format!("{module}{name}")));
            }
            for item in items {
                let is_hidden = is_hidden || self.public.get(&item) == Some(&true);
                if name == "*" {
                    self.export(&item, prefix, is_hidden, out);
                } else if item.ends_with("::") {
                    self.export(&item, &format!("{prefix}{name}::"), is_hidden, out);
                    out.push((format!("{prefix}{name}::"), is_hidden, item));
                } else {
                    out.push((format!("{prefix}{name}"), is_hidden, item));
                }
            }
        }
    }

    /// Returns the definitions that a path names. A function and a module can share one.
    fn resolve(&self, module: &str, path: &[String]) -> Vec<String> {
        let step = |module: &str, name: &str| match name {
            "crate" => vec![root_of(module)],
            "self" => vec![module.into()],
            "super" => vec![module.trim_end_matches(':').trim_end_matches(|it| it != ':').into()],
            _ => self.lookup(module, name),
        };
        let Some((first, rest)) = path.split_first() else { return Vec::new() };
        let mut found = step(module, first);
        if found.is_empty() {
            found.extend(self.bindings.get_key_value(&format!("{first}::")).map(|it| it.0.clone()));
        }
        rest.iter().fold(found, |found, name| found.iter().flat_map(|it| step(it, name)).collect())
    }

    fn lookup(&self, module: &str, name: &str) -> Vec<String> {
        let bindings = || self.bindings.get(module).into_iter().flatten();
        let named = bindings().filter(|it| it.name.trim_end_matches(':') == name);
        let mut found: Vec<_> = named.flat_map(|it| self.follow(module, it)).collect();
        for glob in bindings().filter(|it| it.name == "*") {
            if found.is_empty() && !glob.is_resolving.get() {
                let modules = self.follow(module, glob);
                glob.is_resolving.set(true);
                found.extend(modules.iter().flat_map(|it| self.lookup(it, name)));
                glob.is_resolving.set(false);
            }
        }
        found
    }

    fn follow(&self, module: &str, binding: &Binding) -> Vec<String> {
        let Some(path) = &binding.import else { return vec![format!("{module}{}", binding.name)] };
        if binding.is_resolving.replace(true) {
            return Vec::new();
        }
        let found = self.resolve(module, path);
        binding.is_resolving.set(false);
        found
    }
}

/// Returns the public fields, variants or associated items.
fn members(item: &Item) -> Members {
    let mut members = Members::new();
    let mut add = |suffix: String, attributes: &[&[Attribute]]| {
        if !attributes.iter().any(|it| is_test_only(it)) {
            members.push((suffix, attributes.iter().any(|it| hides(it))));
        }
    };
    match item {
        Item::Struct(item) => {
            for (index, field) in item.fields.iter().enumerate().filter(|it| is_pub(&it.1.vis)) {
                let name =
                    field.ident.as_ref().map_or_else(|| index.to_string(), ToString::to_string);
                add(format!(".{name}"), &[&field.attrs]);
            }
        }
        Item::Enum(item) => {
            for syn::Variant { ident, attrs, fields, .. } in &item.variants {
                add(format!("::{ident}"), &[attrs]);
                for (name, inner) in
                    fields.iter().filter_map(|it| Some((it.ident.as_ref()?, &it.attrs)))
                {
                    add(format!("::{ident}.{name}"), &[attrs, inner]);
                }
            }
        }
        Item::Trait(item) => item.items.iter().for_each(|member| match member {
            TraitItem::Const(it) => add(format!("::{}", it.ident), &[&it.attrs]),
            TraitItem::Fn(it) => add(format!("::{}", it.sig.ident), &[&it.attrs]),
            TraitItem::Type(it) => add(format!("::{}", it.ident), &[&it.attrs]),
            _ => {}
        }),
        Item::Impl(item) => item.items.iter().for_each(|member| match member {
            ImplItem::Const(it) if is_pub(&it.vis) => add(format!("::{}", it.ident), &[&it.attrs]),
            ImplItem::Fn(it) if is_pub(&it.vis) => add(format!("::{}", it.sig.ident), &[&it.attrs]),
            _ => {}
        }),
        _ => {}
    }
    members
}

/// Returns a member for each `pub` in a macro's body. Only literal fields and methods have a name.
fn members_in(body: TokenStream) -> Members {
    let tokens: Vec<_> = body.into_iter().collect();
    let (mut members, mut is_hidden) = (Members::new(), false);
    for (index, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket => {
                is_hidden |= group.to_string().replace(' ', "") == "[doc(hidden)]";
            }
            TokenTree::Group(group) => members.extend(members_in(group.stream())),
            TokenTree::Ident(word) if word == "pub" => {
                let next: Vec<_> =
                    tokens[index + 1..].iter().take(3).map(ToString::to_string).collect();
                let suffix = match next.iter().map(|it| &**it).collect::<Vec<_>>()[..] {
                    [scope, ..] if scope.starts_with('(') => None,
                    ["fn", name, ..] | [_, "fn", name] => Some(format!("::{name}")),
                    [name, ":", ..] => Some(format!(".{name}")),
                    _ => Some(String::new()),
                };
                members.extend(suffix.map(|suffix| (suffix, is_hidden)));
                is_hidden = false;
            }
            _ => {}
        }
    }
    members
}

/// Returns the name and path of each leaf of a `use` tree.
fn imports(tree: &UseTree, parent: &[String]) -> Vec<(String, Segments)> {
    let below = |ident: &syn::Ident| [parent, &[ident.to_string()]].concat();
    match tree {
        UseTree::Path(it) => imports(&it.tree, &below(&it.ident)),
        UseTree::Group(it) => it.items.iter().flat_map(|tree| imports(tree, parent)).collect(),
        UseTree::Glob(_) => vec![("*".into(), parent.into())],
        UseTree::Name(it) if it.ident == "self" => {
            vec![(parent[parent.len() - 1].clone(), parent.into())]
        }
        UseTree::Name(it) => vec![(it.ident.to_string(), below(&it.ident))],
        UseTree::Rename(it) => vec![(it.rename.to_string(), below(&it.ident))],
    }
}

fn path_of(owner: &Type) -> Segments {
    let path = match owner {
        Type::Path(it) => &it.path,
        Type::TraitObject(it) => match it.bounds.first() {
            Some(TypeParamBound::Trait(bound)) => &bound.path,
            _ => return Vec::new(),
        },
        _ => return Vec::new(),
    };
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

fn is_public(item: &Item) -> bool {
    matches!(
        item,
        Item::Const(syn::ItemConst { vis, .. })
            | Item::Enum(syn::ItemEnum { vis, .. })
            | Item::Fn(syn::ItemFn { vis, .. })
            | Item::Mod(syn::ItemMod { vis, .. })
            | Item::Static(syn::ItemStatic { vis, .. })
            | Item::Struct(syn::ItemStruct { vis, .. })
            | Item::Trait(syn::ItemTrait { vis, .. })
            | Item::Type(syn::ItemType { vis, .. })
            | Item::Union(syn::ItemUnion { vis, .. })
            | Item::Use(syn::ItemUse { vis, .. })
        if is_pub(vis)
    )
}

const fn is_pub(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn hides(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|it| it.meta.require_list().ok());
    let mut words = lists.filter(|it| it.path.is_ident("doc")).flat_map(|it| it.tokens.clone());
    words.any(|word| word.to_string() == "hidden")
}

fn root_of(path: &str) -> String {
    path.split_inclusive("::").next().expect("a crate").into()
}

fn parse(text: Option<String>, module: &str) -> syn::File {
    let text = text.unwrap_or_else(|| panic!("cannot find the file of {module}"));
    syn::parse_file(&text).unwrap_or_else(|error| panic!("{module}: {error}"))
}
