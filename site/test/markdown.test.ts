import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createMarkdownRenderer } from 'vitepress'
import { markdown } from '../src/markdown.ts'
import { docs, sources } from '../src/paths.ts'

const md = await createMarkdownRenderer(docs, markdown)

for (const [source, want] of [
  ["## 1. The agent's `--data-dir`, v0.8", 'id="1-the-agents---data-dir-v08"'],
  ['## Ports', '>&ZeroWidthSpace;</a>'],
  ['## Restore\n## Restore', 'id="restore-1"'],
  ['`{{ .Port }}`', '<code><span class="word">&#123;&#123;</span> '],
  ['`run --stop-signal <S>`', 'run <span class="word">--stop-signal</span> <span class="word">&lt;S&gt;</span>'],
  ['| a |\n|---|\n| <NAME> {{ x }} |', '&lt;NAME&gt; &#123;&#123; x }}'],
  ['**Members** vote.', '<p><strong>Members</strong> vote.</p>'],
  ['GET /v1/{name}', 'GET /v1/{name}'],
  ['The field a:key:b', 'a:key:b'],
  ['<a id="old"></a>', '<a id="old">'],
  ['```sh secure\nls\n```', 'class="language-sh '],
  ['[a](../operate/README.md#b)', 'href="/operate/#b"'],
  ['[a](../../CHANGELOG.md#b)', 'href="/changelog.html#b"'],
  ['[a](../../sdk/doc.go)', `href="${sources}sdk/doc.go"`],
  ['[a](../testdata/README.md)', `href="${sources}docs/testdata/README.md"`],
]) {
  test(`${JSON.stringify(source)} renders as in the repository`, () => {
    const html = md.render(source, { relativePath: 'guides/page.md' })
    assert(html.includes(want), `got ${html}, want ${want}`)
  })
}

test('the links of a page outside docs/ are relative to the repository', () => {
  const html = md.render('[a](docs/guides/dns.md) [b](README.md)', { relativePath: 'architecture.md' })
  assert(html.includes('href="/guides/dns.html"') && html.includes(`href="${sources}README.md"`), html)
})
