import type { Place } from '../../api/inspect'
import { fromBase64, preview } from '../../lib/text'

/** The number of bytes after which the member cuts a candidate's value. */
const previewBytes = 80

/** Returns a candidate's value, with an ellipsis if it may continue. */
export const candidateValue = ({ value }: Place) => preview(value) + (fromBase64(value).length === previewBytes ? '…' : '')
