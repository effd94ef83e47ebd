import { effect } from '@preact/signals'
import { render } from 'preact'
import { language, theme } from './lib/preferences'
import { App } from './shell/App'

effect(() => {
  document.documentElement.lang = language.value
  document.documentElement.dataset.theme = theme.value
})

render(<App />, document.getElementById('app')!)
