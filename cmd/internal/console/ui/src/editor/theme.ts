// The editor's appearance. The page's colour variables are inherited by the shadow root, so one theme serves as both light and dark.
import { HighlightStyle, syntaxHighlighting } from '@codemirror/language'
import { EditorView } from '@codemirror/view'
import { tags } from '@lezer/highlight'

const control = {
  minHeight: '1.75rem',
  boxSizing: 'border-box',
  margin: '0',
  borderRadius: '6px',
  background: 'var(--surface)',
  color: 'var(--text)',
  font: 'inherit',
}

const layout = EditorView.theme({
  '&': { height: '100%' },
  '&.cm-focused': { outline: 'none' },
  '.cm-scroller': { overflow: 'auto', fontFamily: 'var(--mono)', fontSize: '0.8125rem', lineHeight: '1.6' },
  '.cm-content': { padding: '0.5rem 0', caretColor: 'var(--text)' },
  '.cm-line': { padding: '0 0.625rem' },
  '.cm-gutters': { borderColor: 'var(--line)', background: 'var(--sunken)', color: 'var(--muted)' },
  '.cm-lineNumbers .cm-gutterElement': { minWidth: '2.25rem', padding: '0 0.5rem' },
  '.cm-specialChar': { color: 'var(--danger)' },
  '.cm-mistake': { background: 'var(--mistake)', boxShadow: 'inset 3px 0 var(--mistake-bar)' },
  '&.cm-focused .cm-matchingBracket, .cm-searchMatch': { background: 'var(--accent-soft)', outline: '1px solid var(--edge)' },
  '.cm-searchMatch-selected': { outline: '2px solid var(--accent)' },
  '.cm-panels': { borderColor: 'var(--line)', background: 'var(--sunken)', color: 'var(--text)', fontSize: '0.8125rem' },
  '.cm-panel.cm-search': {
    display: 'flex',
    flexWrap: 'wrap',
    alignItems: 'center',
    gap: '0.375rem',
    padding: '0.5rem 2.25rem 0.5rem 0.5rem',
    '& input, & button, & label': { margin: '0' },
    '& label': { display: 'inline-flex', alignItems: 'center', gap: '0.25rem', fontSize: 'inherit' },
    '& br, & [name=select]': { display: 'none' },
    '& [name=close]': { top: '0.5rem', width: '1.75rem', height: '1.75rem', color: 'var(--text)' },
  },
  '.cm-textfield': { ...control, border: '1px solid var(--edge)' },
  '.cm-button': { ...control, border: '1px solid var(--line)', padding: '0 0.625rem' },
})

const colours = HighlightStyle.define([
  { tag: [tags.propertyName, tags.labelName, tags.typeName], color: 'var(--accent)' },
  { tag: tags.string, color: 'var(--string)' },
  { tag: [tags.number, tags.bool, tags.null], color: 'var(--literal)' },
  { tag: [tags.comment, tags.meta], color: 'var(--muted)' },
])

export const theme = [layout, syntaxHighlighting(colours)]
