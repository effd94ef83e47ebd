// Draws a Mermaid diagram in the reader's colour scheme.

import type { Mermaid } from 'mermaid'
import mermaidScript from 'mermaid/dist/mermaid.min.js?url'
import { useData } from 'vitepress'
import { defineComponent, h, onMounted, ref, watch } from 'vue'

/** A diagram that would have to shrink further to fit scrolls instead, so that it stays legible. */
const minScale = 0.6

let loading: Promise<Mermaid> | undefined
let drawings = 0

/** Loads Mermaid's own bundle on first use. Bundling its sources would double the build's time. */
function loadMermaid(): Promise<Mermaid> {
  loading ??= new Promise((resolve, reject) => {
    const script = Object.assign(document.createElement('script'), { src: mermaidScript })
    script.addEventListener('load', () => resolve(Reflect.get(window, 'mermaid')))
    script.addEventListener('error', () => reject(new Error('cannot load Mermaid')))
    document.head.append(script)
  })
  return loading
}

async function draw(figure: HTMLElement, source: string, dark: boolean): Promise<void> {
  const mermaid = await loadMermaid()
  mermaid.initialize({
    startOnLoad: false,
    suppressErrorRendering: true,
    theme: dark ? 'dark' : 'neutral',
    fontFamily: getComputedStyle(figure).fontFamily,
    sequence: { width: 80, actorMargin: 20, diagramMarginX: 30 }, // the defaults do not fit a phone
  })
  figure.innerHTML = (await mermaid.render(`diagram-${++drawings}`, source)).svg

  const svg = figure.querySelector('svg')!
  svg.style.minWidth = `${svg.viewBox.baseVal.width * minScale}px`
  svg.style.minHeight = `${svg.viewBox.baseVal.height * minScale}px`
}

export const MermaidDiagram = defineComponent({
  props: { source: { type: String, required: true } },
  setup(props) {
    const { isDark } = useData()
    const figure = ref<HTMLElement>()
    const redraw = () => draw(figure.value!, decodeURIComponent(props.source), isDark.value)

    onMounted(redraw)
    watch(isDark, redraw)
    return () => h('figure', { ref: figure, class: 'diagram', tabindex: 0 })
  },
})
