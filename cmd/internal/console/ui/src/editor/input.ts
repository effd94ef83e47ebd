// Input that the editor handles differently from CodeMirror's defaults.
import { EditorView, keymap } from '@codemirror/view'

function replaceSelection(view: EditorView, text: string) {
  view.dispatch(view.state.replaceSelection(text), { scrollIntoView: true, userEvent: text ? 'input.type' : 'delete.selection' })
  return true
}

/** Starts a line with the indentation before the caret. CodeMirror's commands for Enter also change the white space after it. */
function breakLine(view: EditorView) {
  const { from } = view.state.selection.main
  const before = view.state.sliceDoc(view.state.doc.lineAt(from).from, from)
  return replaceSelection(view, `\n${/^[ \t]*/.exec(before)![0]}`)
}

/** Adds a line below the caret's line. CodeMirror's command also empties a blank line, and moves the line's ending to the new line. */
function addLine(view: EditorView) {
  const { doc, selection } = view.state
  const { text, to } = doc.lineAt(selection.main.to)
  const indentation = /^[ \t]*/.exec(text)![0]
  const changes = to < doc.length ? { from: to + 1, insert: `${indentation}\n` } : { from: to, insert: `\n${indentation}` }
  view.dispatch({ changes, selection: { anchor: to + 1 + indentation.length }, scrollIntoView: true, userEvent: 'input' })
  return true
}

/**
 * When Chromium itself replaces highlighted text, it adds a style attribute to keep the colour, which violates the content security
 * policy. The editor therefore replaces a selection before the browser can.
 */
const selectionReplacer = EditorView.domEventHandlers({
  beforeinput({ inputType, data }, view) {
    if (view.state.selection.main.empty) return false
    if (inputType.startsWith('deleteContent')) return replaceSelection(view, '')
    return inputType === 'insertText' && data !== null && replaceSelection(view, data)
  },
  compositionstart(_, view) {
    if (!view.state.selection.main.empty) replaceSelection(view, '')
  },
})

export const input = [
  keymap.of([
    { key: 'Enter', run: breakLine, shift: breakLine },
    { key: 'Mod-Enter', run: addLine },
  ]),
  selectionReplacer,
]
