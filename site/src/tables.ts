// Marks the parts of a table that style.css keeps from getting too narrow.

import type { MarkdownRenderer } from 'vitepress'

const sentenceLength = 60

/** Code that is short enough to stay on one line, such as a flag, which would break at each hyphen. */
const name = /^\S{1,28}$/

export function markTableCells(md: MarkdownRenderer): void {
  md.core.ruler.push('table_cells', ({ tokens }) => {
    tokens.forEach((token, i) => {
      if (token.type !== 'td_open') return
      const parts = tokens[i + 1].children!
      if (parts.map(({ content }) => content).join('').length > sentenceLength) token.attrSet('class', 'sentence')
      for (const part of parts) {
        if (part.type === 'code_inline' && name.test(part.content)) part.attrSet('class', 'name')
      }
    })
  })
}
