// All tests share one browser. With CONSOLE_MATRIX=1, the tour runs in every combination of language, theme and authentication.
import { after } from 'node:test'
import { browser } from './support/tab.js'
import './pages.js'
import './problems.js'
import './incidents.js'
import './hosts.js'
import './outage.js'
import './keys.js'
import './editor.js'
import './changes.js'
import './actions.js'
import './datacenters.js'
import './streams.js'
import './security.js'
import './text.js'
import './libraries.js'

after(() => browser.close())
