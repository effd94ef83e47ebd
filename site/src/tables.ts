// Marks the cells of a table that style.css keeps from getting too narrow.

import type { MarkdownRenderer } from 'vitepress'

const sentenceLength = 60

export function markTableCells(md: MarkdownRenderer): void {
  md.core.ruler.push('table_cells', ({ tokens }) => {
    tokens.forEach((token, i) => {
      if (token.type !== 'td_open') return
      const parts = tokens[i + 1].children!
      if (parts.map(({ content }) => content).join('').length > sentenceLength) token.attrSet('class', 'sentence')
    })
  })
}
