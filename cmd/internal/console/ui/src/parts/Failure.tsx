import { visible } from '../lib/text'
import { Notice } from './Notice'

export function Failure({ error }: { error?: Error }) {
  return error ? (
    <div role="alert" class="failure">
      <Notice tone="bad">{visible(error.message)}</Notice>
    </div>
  ) : null
}
