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

export function findMistake(text: string, syntax: Syntax): Mistake | undefined {
  try {
    if (syntax === 'json') JSON.parse(text)
    else loadAll(text, { schema })
    return undefined
  } catch (error) {
    if (syntax === 'json') return { syntax, ...locate(text, offsetOfJSONError(text)) }
    if (error instanceof YAMLException) return { syntax, ...locate(text, error.mark?.position ?? 0), reason: error.reason }
    return { syntax, line: 1, column: 1, reason: (error as Error).message }
  }
}
