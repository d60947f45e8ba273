//! Converts a page of the docs into HTML.
//!
//! It knows headings, paragraphs, flat lists, tables, code, emphasis and links. Other pages of the
//! docs are not served, so a link to one becomes its text, followed by the page's path.

#[cfg(test)]
mod tests;

/// Returns the HTML of a page's body. Headings have the anchors that GitHub gives them.
pub(super) fn to_html(markdown: &str) -> String {
    let mut html = String::new();
    for (at, part) in escape(markdown).split("\n```").enumerate() {
        if at % 2 == 1 {
            let (_language, code) = part.split_once('\n').unwrap_or_default();
            html += &format!("<pre>{code}</pre>\n");
            continue;
        }
        let blocks = part.split("\n\n").map(str::trim);
        html.extend(blocks.filter(|it| !it.is_empty()).map(block));
    }
    html
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('"', "&quot;")
}

fn block(text: &str) -> String {
    if text.starts_with('#') {
        let title = text.trim_start_matches('#');
        let (level, title) = (text.len() - title.len(), title.trim());
        let mut id = title.to_lowercase().replace(' ', "-");
        id.retain(|it| it.is_alphanumeric() || it == '-' || it == '_');
        format!("<h{level} id=\"{id}\">{}</h{level}>\n", inline(title))
    } else if let Some(items) = text.strip_prefix("- ") {
        format!("<ul>{}</ul>\n", elements("li", items.split("\n- ")))
    } else if text.starts_with('|') {
        let rows = text.lines().filter(|it| !it.starts_with("| ---"));
        let rows = rows.enumerate().map(|(at, row)| {
            let name = if at == 0 { "th" } else { "td" };
            let cells = elements(name, row.trim_matches('|').split(" | "));
            format!("<tr>{cells}</tr>")
        });
        format!("<table>{}</table>\n", String::from_iter(rows))
    } else {
        format!("<p>{}</p>\n", inline(text))
    }
}

fn elements<'a>(name: &str, texts: impl Iterator<Item = &'a str>) -> String {
    String::from_iter(texts.map(|it| format!("<{name}>{}</{name}>", inline(it.trim()))))
}

fn inline(mut text: &str) -> String {
    let mut html = String::new();
    while let Some(at) = text.find(['`', '*', '[']) {
        let (plain, marked) = text.split_at(at);
        let (element, rest) = span(marked).unwrap_or((marked[..1].to_owned(), &marked[1..]));
        html.extend([plain, &element]);
        text = rest;
    }
    html + text
}

/// Converts the span at the start of `text`, and returns it with the text that follows.
fn span(text: &str) -> Option<(String, &str)> {
    let between = |open: &str, close: &str| text.strip_prefix(open)?.split_once(close);
    if let Some((code, rest)) = between("`", "`") {
        return Some((format!("<code>{code}</code>"), rest));
    }
    if let Some((strong, rest)) = between("**", "**") {
        return Some((format!("<b>{}</b>", inline(strong)), rest));
    }
    if let Some((emphasis, rest)) = between("*", "*") {
        return Some((format!("<i>{}</i>", inline(emphasis)), rest));
    }
    let (label, rest) = between("[", "]")?;
    let (label, (target, rest)) = (inline(label), rest.strip_prefix('(')?.split_once(')')?);
    let link = if target.starts_with('#') || target.contains("://") {
        format!("<a href=\"{target}\">{label}</a>")
    } else {
        format!("{label} <span class=\"quiet\">(docs/{target})</span>")
    };
    Some((link, rest))
}
