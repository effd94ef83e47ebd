// Marks the words of inline code, which style.css keeps on one line. A flag would break at each hyphen.

import type { MarkdownRenderer } from 'vitepress'

/** A longer word may not fit the line of a phone, so it is allowed to break. */
const maxWordLength = 28

export function markCodeWords(md: MarkdownRenderer): void {
  const markWord = (word: string) => {
    const html = md.utils.escapeHtml(word)
    const canBreak = /\W/.test(word)
    return canBreak && word.length <= maxWordLength ? `<span class="word">${html}</span>` : html
  }

  md.renderer.rules.code_inline = (tokens, i) => `<code>${tokens[i].content.split(' ').map(markWord).join(' ')}</code>`
}
