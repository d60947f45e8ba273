use super::to_html;

#[test]
fn each_construct_becomes_its_element() {
    let cases = [
        (
            "## A disk's `fsync`",
            "<h2 id=\"a-disks-fsync\">A disk's <code>fsync</code></h2>",
        ),
        (
            "- **One** *a*\n  b\n- `*<two>*`",
            "<ul><li><b>One</b> <i>a</i>\n  b</li><li><code>*&lt;two>*</code></li></ul>",
        ),
        (
            "| a | b |\n| --- | --- |\n| 1 | 2 |",
            "<table><tr><th>a</th><th>b</th></tr><tr><td>1</td><td>2</td></tr></table>",
        ),
        (
            "[1] [here](#a), [run\n`x`](b.md#c)",
            "<p>[1] <a href=\"#a\">here</a>, run\n<code>x</code> <span class=\"quiet\">(docs/b.md#c)</span></p>",
        ),
        (
            "a\n\n```console\n# b\n\n*c*\n```\n\nd",
            "<p>a</p>\n<pre># b\n\n*c*</pre>\n<p>d</p>",
        ),
    ];
    for (markdown, html) in cases {
        assert_eq!(to_html(markdown).trim_end(), html);
    }
}
