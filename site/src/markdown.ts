// Makes VitePress read Markdown as GitHub does, so that no page is written for the site.

import GithubSlugger from 'github-slugger'
import type { MarkdownOptions, MarkdownRenderer } from 'vitepress'
import { markCodeWords } from './code.ts'
import { rewriteLinks } from './links.ts'
import { markTableCells } from './tables.ts'

export const markdown: MarkdownOptions = {
  attrs: { disable: true }, // braces are text
  config(md) {
    md.disable('emoji') // so are colons
    md.use(markCodeWords) // before keepTextLiteral, which escapes its result
    md.use(useGitHubAnchors).use(keepTextLiteral).use(normalizeFences)
    md.use(drawDiagrams).use(rewriteLinks).use(markTableCells)
  },
}

/** Gives each heading GitHub's anchor. VitePress keeps an id that is already set. */
function useGitHubAnchors(md: MarkdownRenderer): void {
  md.core.ruler.before('anchor', 'github_anchors', ({ tokens }) => {
    const slugger = new GithubSlugger()
    tokens.forEach((token, i) => {
      if (token.type !== 'heading_open') return
      const words = tokens[i + 1].children!.filter(({ type }) => type === 'text' || type === 'code_inline')
      token.attrSet('id', slugger.slug(words.map(({ content }) => content).join('')))
    })
  })
}

/** The HTML that a page may use. Anything else in angle brackets is a placeholder, such as <NAME>. */
const allowedHTML = /^\s*<(!--|\/?(a|br|details|img|kbd|sub|summary|sup)[\s/>])/

/** Keeps Vue from reading {{ }} as an expression and <NAME> as a component. */
function keepTextLiteral(md: MarkdownRenderer): void {
  const { rules } = md.renderer
  for (const type of ['html_inline', 'html_block']) {
    rules[type] = (tokens, i) => {
      const { content } = tokens[i]
      const isEntity = /^&\w+;$/.test(content) // VitePress puts one in each heading's link
      return isEntity || allowedHTML.test(content) ? content : md.utils.escapeHtml(content)
    }
  }

  for (const type of ['text', 'code_inline', 'code_block', 'html_block']) {
    const render = rules[type]!
    rules[type] = (...args) => render(...args).replaceAll('{{', '&#123;&#123;')
  }
}

/** Languages that the highlighter does not know. */
const plainLanguages = new Set(['haproxy'])

/** Drops the words after a code block's language, as in "sh secure", which are for the tests. */
function normalizeFences(md: MarkdownRenderer): void {
  md.core.ruler.push('fence_languages', ({ tokens }) => {
    for (const token of tokens.filter(({ type }) => type === 'fence')) {
      const [language] = token.info.trim().split(' ')
      token.info = plainLanguages.has(language) ? 'text' : language
    }
  })
}

/** Passes each Mermaid block to the theme's component. */
function drawDiagrams(md: MarkdownRenderer): void {
  const render = md.renderer.rules.fence!
  md.renderer.rules.fence = (tokens, i, ...rest) => {
    const { info, content } = tokens[i]
    return info === 'mermaid'
      ? `<MermaidDiagram source="${encodeURIComponent(content)}" />`
      : render(tokens, i, ...rest)
  }
}
