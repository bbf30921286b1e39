//! Parses source files and extracts the names that they define, import and mention.

use std::fs;
use std::path::Path;

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{AttrStyle, Attribute, Item, Meta, Token, UseTree};

/// The segments of a path, such as `["crate", "net", "Socket"]`.
pub(crate) type Segments = Vec<String>;

/// A parsed file. Only `text`, `identifiers` and `inner_allows` cover test code.
#[derive(Default)]
pub(crate) struct Source {
    /// Path from the repository root, with `/` as the separator on every platform.
    pub(crate) path: String,
    pub(crate) text: String,
    /// Every identifier and keyword, with its line.
    pub(crate) identifiers: Vec<(String, usize)>,
    /// Lines of `#![allow(..)]` attributes.
    pub(crate) inner_allows: Vec<usize>,
    pub(crate) references: Vec<Reference>,
    pub(crate) definitions: Vec<Definition>,
    /// The fields that it accesses or destructures, and the methods that it calls, with their lines.
    pub(crate) members: Vec<(String, usize)>,
    /// Names of the `#[cfg(test)]` modules that this file declares.
    test_modules: Vec<String>,
}

/// A path in a `use` declaration, in code or in the arguments of a macro.
pub(crate) struct Reference {
    /// The inline modules that enclose the path.
    pub(crate) scope: Segments,
    pub(crate) segments: Segments,
    /// The name that a `use` declaration binds, or `*` for a glob.
    pub(crate) binding: Option<String>,
    /// Whether the path is inside a block, where an import is invisible to other modules.
    pub(crate) in_block: bool,
    pub(crate) line: usize,
}

/// A named item at module level.
pub(crate) struct Definition {
    /// The inline modules that enclose the item.
    pub(crate) scope: Segments,
    pub(crate) name: String,
    pub(crate) is_module: bool,
}

/// Reads and parses every Rust file under `directories`, relative to the repository root.
pub(crate) fn read(directories: &[&str]) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pending: Vec<String> = directories.iter().map(ToString::to_string).collect();
    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        let absolute = root.join(&path);
        if absolute.is_dir() && !path.ends_with("/target") {
            for entry in fs::read_dir(absolute).expect("a readable directory") {
                let name = entry.expect("a readable directory").file_name();
                pending.push(format!("{path}/{}", name.display()));
            }
        } else if path.ends_with(".rs") {
            files.push((path, fs::read_to_string(absolute).expect("a readable file")));
        }
    }
    files.sort();
    parse(&files)
}

/// Parses files given as pairs of path and text.
pub(crate) fn parse(files: &[(impl AsRef<str>, impl AsRef<str>)]) -> Vec<Source> {
    let mut sources: Vec<_> =
        files.iter().map(|(path, text)| Source::parse(path.as_ref(), text.as_ref())).collect();
    let test_modules: Vec<String> = sources
        .iter()
        .flat_map(|file| file.test_modules.iter().map(|name| format!("{}/{name}", file.module())))
        .collect();
    for source in &mut sources {
        let in_test_directory =
            source.module().split('/').any(|part| part == "tests" || part == "benches");
        if in_test_directory || test_modules.iter().any(|module| source.is_under(module)) {
            source.references.clear();
            source.definitions.clear();
            source.members.clear();
        }
    }
    sources
}

impl Source {
    fn parse(path: &str, text: &str) -> Self {
        let tokens: TokenStream = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        let file: syn::File = syn::parse2(tokens.clone())
            .unwrap_or_else(|error| panic!("{path}:{}: {error}", error.span().start().line));
        let mut source = Self { path: path.into(), text: text.into(), ..Self::default() };
        source.scan_tokens(tokens);
        AllowFinder(&mut source.inner_allows).visit_file(&file);
        if !is_test_only(&file.attrs) {
            Collector { source: &mut source, scope: Vec::new(), in_block: false }.visit_file(&file);
        }
        source
    }

    /// Returns the directory of the file's submodules: `src/a` for `src/a.rs` and `src/a/mod.rs`.
    pub(crate) fn module(&self) -> &str {
        let suffixes = ["/mod.rs", "/lib.rs", "/main.rs", ".rs"];
        suffixes.iter().find_map(|suffix| self.path.strip_suffix(suffix)).expect("a Rust file")
    }

    /// Returns whether the file belongs to `directory`, or to the module of that name.
    pub(crate) fn is_under(&self, directory: &str) -> bool {
        Path::new(self.module()).starts_with(directory)
    }

    fn scan_tokens(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Ident(ident) => self.identifiers.push((ident.to_string(), line(&ident))),
                TokenTree::Group(group) => self.scan_tokens(group.stream()),
                _ => {}
            }
        }
    }
}

/// Finds `#![allow(..)]`, which Clippy's `allow_attributes` lint ignores.
struct AllowFinder<'a>(&'a mut Vec<usize>);

impl Visit<'_> for AllowFinder<'_> {
    fn visit_attribute(&mut self, attribute: &Attribute) {
        if matches!(attribute.style, AttrStyle::Inner(_)) && attribute.path().is_ident("allow") {
            self.0.push(attribute.pound_token.span.start().line);
        }
    }
}

/// Collects the references and definitions outside test code.
struct Collector<'a> {
    source: &'a mut Source,
    scope: Segments,
    in_block: bool,
}

impl Collector<'_> {
    fn add_reference(&mut self, segments: Segments, binding: Option<String>, line: usize) {
        let (scope, in_block) = (self.scope.clone(), self.in_block);
        self.source.references.push(Reference { scope, segments, binding, in_block, line });
    }

    /// Adds one reference for each leaf of a `use` tree.
    fn add_imports(&mut self, mut path: Segments, tree: &UseTree) {
        let (leaf, alias) = match tree {
            UseTree::Path(parent) => {
                path.push(parent.ident.to_string());
                return self.add_imports(path, &parent.tree);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_imports(path.clone(), tree));
            }
            UseTree::Glob(glob) => {
                let line = glob.star_token.span.start().line;
                return self.add_reference(path, Some("*".into()), line);
            }
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };
        if leaf != "self" {
            path.push(leaf.to_string());
        }
        let binding = alias.or_else(|| path.last().cloned());
        self.add_reference(path, binding, line(leaf));
    }

    /// Adds every `a::b::c` sequence in tokens whose grammar is unknown.
    fn add_token_paths(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        while let [first, tail @ ..] = rest {
            rest = tail;
            match first {
                TokenTree::Group(group) => self.add_token_paths(group.stream()),
                TokenTree::Ident(ident) => {
                    let mut segments = vec![ident.to_string()];
                    while let [TokenTree::Punct(a), TokenTree::Punct(b), next, tail @ ..] = rest
                        && (a.as_char(), b.as_char()) == (':', ':')
                    {
                        match next {
                            TokenTree::Ident(next) => segments.push(next.to_string()),
                            TokenTree::Group(group) => {
                                if let Ok(tree) = syn::parse_str(&group.to_string()) {
                                    let start = self.source.references.len();
                                    self.add_imports(segments.clone(), &tree);
                                    for import in &mut self.source.references[start..] {
                                        import.line = line(ident);
                                    }
                                }
                            }
                            _ => break,
                        }
                        rest = tail;
                    }
                    self.add_reference(segments, None, line(ident));
                }
                _ => {}
            }
        }
    }
}

impl Visit<'_> for Collector<'_> {
    fn visit_item(&mut self, item: &Item) {
        let (attributes, name) = attributes_and_name(item);
        let is_module = matches!(item, Item::Mod(_));
        let name = name.map(Ident::to_string);
        if is_test_only(attributes) {
            self.source.test_modules.extend(name.filter(|_| is_module));
            return;
        }
        if let Some(name) = name.filter(|_| !self.in_block) {
            self.source.definitions.push(Definition { scope: self.scope.clone(), name, is_module });
        }
        visit::visit_item(self, item);
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.scope.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.scope.pop();
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_imports(Vec::new(), &item.tree);
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if !is_test_only(&function.attrs) {
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_field(&mut self, field: &syn::Field) {
        if !is_test_only(&field.attrs) {
            visit::visit_field(self, field);
        }
    }

    fn visit_block(&mut self, block: &syn::Block) {
        let outer = std::mem::replace(&mut self.in_block, true);
        visit::visit_block(self, block);
        self.in_block = outer;
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        self.add_reference(segments, None, line(&path.segments[0].ident));
        visit::visit_path(self, path);
    }

    fn visit_member(&mut self, member: &syn::Member) {
        if let syn::Member::Named(name) = member {
            self.source.members.push((name.to_string(), line(name)));
        }
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        self.source.members.push((call.method.to_string(), line(&call.method)));
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, invocation: &syn::Macro) {
        self.visit_path(&invocation.path);
        self.add_token_paths(invocation.tokens.clone());
    }

    fn visit_meta_list(&mut self, list: &syn::MetaList) {
        self.visit_path(&list.path);
        self.add_token_paths(list.tokens.clone());
    }
}

pub(crate) fn attributes_and_name(item: &Item) -> (&[Attribute], Option<&Ident>) {
    match item {
        Item::Const(item) => (&item.attrs, Some(&item.ident)),
        Item::Enum(item) => (&item.attrs, Some(&item.ident)),
        Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
        Item::Impl(item) => (&item.attrs, None),
        Item::Macro(item) => (&item.attrs, item.ident.as_ref()),
        Item::Mod(item) => (&item.attrs, Some(&item.ident)),
        Item::Static(item) => (&item.attrs, Some(&item.ident)),
        Item::Struct(item) => (&item.attrs, Some(&item.ident)),
        Item::Trait(item) => (&item.attrs, Some(&item.ident)),
        Item::Type(item) => (&item.attrs, Some(&item.ident)),
        Item::Union(item) => (&item.attrs, Some(&item.ident)),
        Item::Use(item) => (&item.attrs, None),
        _ => (&[], None),
    }
}

/// Returns whether the attributes include `cfg(test)` or `cfg(all(test, ..))`.
pub(crate) fn is_test_only(attributes: &[Attribute]) -> bool {
    fn requires_test(meta: &Meta) -> bool {
        match meta {
            Meta::Path(path) => path.is_ident("test"),
            Meta::List(list) if list.path.is_ident("cfg") || list.path.is_ident("all") => list
                .parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
                .is_ok_and(|conditions| conditions.iter().any(requires_test)),
            _ => false,
        }
    }
    attributes.iter().any(|attribute| requires_test(&attribute.meta))
}

fn line(ident: &Ident) -> usize {
    ident.span().start().line
}
