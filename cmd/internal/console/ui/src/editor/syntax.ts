// Highlighting and validation of JSON and YAML.
import { LRLanguage } from '@codemirror/language'
import { parser as json } from '@lezer/json'
import { parser as yaml } from '@lezer/yaml'
import { CORE_SCHEMA, defineMappingTag, defineScalarTag, defineSequenceTag, loadAll, realMapTag, YAMLException } from 'js-yaml'

export type Syntax = 'json' | 'yaml'

/** The first syntax error in a text. Lines and columns count from 1. The reason comes from the parser and is in English. */
export type Mistake = { syntax: Syntax; line: number; column: number; reason?: string }

export const languages = { json: LRLanguage.define({ parser: json }), yaml: LRLanguage.define({ parser: yaml }) }

const strictJSON = json.configure({ strict: true })

/** Applications define their own tags, such as !Ref, so every tag is accepted. */
const anyTag = { matchByTagPrefix: true, identify: () => false }
const schema = CORE_SCHEMA.withTags(
  realMapTag,
  defineScalarTag('', { ...anyTag, resolve: (source) => source }),
  defineSequenceTag('', { ...anyTag, create: () => [], addItem: () => {} }),
  defineMappingTag('', { ...realMapTag, ...anyTag }),
)

function locate(text: string, offset: number) {
  const lines = text.slice(0, offset).split('\n')
  return { line: lines.length, column: lines.at(-1)!.length + 1 }
}

/** JSON.parse does not report an offset in every browser, so a second parser finds it. */
function offsetOfJSONError(text: string) {
  try {
    strictJSON.parse(text)
  } catch (error) {
    const offset = /\d+$/.exec((error as Error).message)
    if (offset) return Number(offset[0])
  }
  return text.length
}

function findJSONMistake(text: string): Mistake | undefined {
  // A pasted byte order mark is part of the text. A space in its place keeps the columns.
  const source = text.replace(/^\ufeff/, ' ')
  try {
    JSON.parse(source)
    return undefined
  } catch {
    return { syntax: 'json', ...locate(source, offsetOfJSONError(source)) }
  }
}

function findStrictYAMLMistake(text: string): Mistake | undefined {
  try {
    loadAll(text, { schema })
    return undefined
  } catch (error) {
    if (error instanceof YAMLException) return { syntax: 'yaml', ...locate(text, error.mark?.position ?? 0), reason: error.reason }
    return { syntax: 'yaml', line: 1, column: 1, reason: (error as Error).message }
  }
}

/** Indents the continuation lines of flow collections and quoted strings further than the block that contains them. */
function indentFlows(text: string) {
  let [indented, done] = ['', 0]
  yaml.parse(text).iterate({
    enter({ name, from, to }) {
      if (!['FlowSequence', 'FlowMapping', 'QuotedLiteral'].includes(name)) return true
      const depth = /^[ ?:-]*/.exec(text.slice(text.lastIndexOf('\n', from) + 1, from))![0].length + 1
      indented += text.slice(done, from) + text.slice(from, to).replace(/\n(?!(---|\.\.\.)\s)/g, `\n${' '.repeat(depth)}`)
      done = to
      return false
    },
  })
  return indented + text.slice(done)
}

/** The specification requires indentation inside brackets and quotes, but common parsers such as PyYAML and go-yaml do not. */
function findYAMLMistake(text: string) {
  const strict = findStrictYAMLMistake(text)
  if (strict?.reason !== 'deficient indentation') return strict
  const indented = indentFlows(text)
  const mistake = findStrictYAMLMistake(indented)
  if (!mistake) return undefined
  const [before, after] = [text, indented].map((version) => version.split('\n')[mistake.line - 1].length)
  return { ...mistake, column: Math.max(1, mistake.column - (after - before)) }
}

export const findMistake = (text: string, syntax: Syntax) => (syntax === 'json' ? findJSONMistake(text) : findYAMLMistake(text))
