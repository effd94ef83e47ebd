// The value editor, built on CodeMirror. This folder becomes a separate file that is loaded on demand, so it imports only types from the
// rest of the console, and the rest of the console imports only types from it.
import { defaultKeymap, history, historyKeymap } from '@codemirror/commands'
import { bracketMatching, indentUnit } from '@codemirror/language'
import { search, searchKeymap } from '@codemirror/search'
import { Compartment, EditorState, StateEffect, StateField } from '@codemirror/state'
import { Decoration, EditorView, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view'
import type { Draft } from '../lib/draft'
import { clipboard, exceptions } from './endings'
import { input } from './input'
import { languages, type Mistake, type Syntax } from './syntax'
import { theme } from './theme'

export { findMistake } from './syntax'

type Options = {
  draft: Draft
  label: string
  /** Translations of CodeMirror's own texts. */
  phrases: Record<string, string>
  onChange: (draft: Draft) => void
}

export type Editor = ReturnType<typeof createEditor>

/** The invisible characters that CodeMirror does not mark by default. Joiners are left out, because emoji and several scripts use them. */
const invisible = /[\u202a-\u202c\u2060-\u2064\u2068]/

const markLine = StateEffect.define<number | undefined>()
const markedLine = StateField.define({
  create: () => Decoration.none,
  update(marks, { changes, effects, newDoc }) {
    const effect = effects.find((candidate) => candidate.is(markLine))
    if (!effect) return marks.map(changes)
    if (!effect.value || effect.value > newDoc.lines) return Decoration.none
    return Decoration.set(Decoration.line({ class: 'cm-mistake' }).range(newDoc.line(effect.value).from))
  },
  provide: (field) => EditorView.decorations.from(field),
})

/** Creates an editor inside an empty element. Tab is not bound, so it always moves the focus out of the editor. */
export function createEditor(host: HTMLElement, { draft, label, phrases, onChange }: Options) {
  const language = new Compartment()
  const view = new EditorView({
    // In a shadow root, CodeMirror adopts a style sheet. Elsewhere it adds a style element, which the content security policy forbids.
    parent: host.attachShadow({ mode: 'open' }),
    doc: draft.text,
    extensions: [
      exceptions.init(() => draft.exceptions),
      clipboard,
      input,
      keymap.of([...searchKeymap, ...historyKeymap, ...defaultKeymap]),
      history(),
      search({ top: true }),
      lineNumbers(),
      bracketMatching(),
      highlightSpecialChars({ addSpecialChars: invisible }),
      indentUnit.of(/^\t/m.test(draft.text) ? '\t' : '  '),
      language.of([]),
      markedLine,
      theme,
      EditorState.phrases.of(phrases),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
      EditorView.updateListener.of(({ docChanged, state }) => {
        if (docChanged) onChange({ ...draft, text: state.doc.toString(), exceptions: state.field(exceptions) })
      }),
    ],
  })
  return {
    focus: () => view.focus(),
    destroy: () => view.destroy(),
    setSyntax: (syntax?: Syntax) => view.dispatch({ effects: language.reconfigure(syntax ? languages[syntax] : []) }),
    mark: (mistake?: Mistake) => view.dispatch({ effects: markLine.of(mistake?.line) }),
    goTo({ line, column }: Mistake) {
      const { from, to } = view.state.doc.line(Math.min(line, view.state.doc.lines))
      const anchor = Math.min(from + column - 1, to)
      view.dispatch({ selection: { anchor }, effects: EditorView.scrollIntoView(anchor, { y: 'center' }) })
      view.focus()
    },
  }
}
