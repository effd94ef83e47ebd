package demo

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	screenColumns = 80
	screenRows    = 24
	frameInterval = 100 * time.Millisecond
	// A chart has one column for each second.
	chartColumns    = 36
	framesPerColumn = int(time.Second / frameInterval)

	legend    = "# served  x failed  . none"
	rowFormat = "%-4s %-11s %-11s %5v %7v  %s"
)

// Styles, as parameters of the terminal's SGR sequence.
const (
	bold    = "1"
	reverse = "7"
	red     = "31"
	green   = "32"
)

// A screen draws a site in 80 columns. Only showError is safe for concurrent use.
type screen struct {
	site      *site
	color     bool
	contact   *member
	samples   map[string][]tally // by address, the client's tally at each of the last seconds
	lastError atomic.Pointer[error]
}

func newScreen(s *site) *screen {
	return &screen{site: s, color: os.Getenv("NO_COLOR") == "", samples: map[string][]tally{}}
}

// showError shows why the last action failed. A nil error clears the message.
func (v *screen) showError(err error) { v.lastError.Store(&err) }

// run redraws the terminal until ctx ends.
func (v *screen) run(ctx context.Context, out *os.File) {
	frame := 0
	for range retry.Ticks(ctx, frameInterval) {
		if frame%framesPerColumn == 0 {
			v.sample()
		}
		frame++

		columns, rows, err := term.GetSize(int(out.Fd()))
		if err != nil || rows == 0 {
			columns, rows = screenColumns, screenRows
		}
		lines := v.render(min(rows, screenRows))
		if columns < screenColumns {
			lines[0] = v.style(red, "Widen to 80 columns, or press q")
		}

		// Each line is erased first, because erasing after a full line would take its last character.
		fmt.Fprint(out, "\x1b[H\x1b[K"+strings.Join(lines, "\r\n\x1b[K")+"\x1b[J")
	}
}

func (v *screen) sample() {
	addrs := []string{anyAddr}
	for _, h := range v.site.hosts {
		addrs = append(addrs, h.addr)
	}

	for _, addr := range addrs {
		samples := append(v.samples[addr], v.site.client.tally(addr))
		v.samples[addr] = samples[max(0, len(samples)-chartColumns-1):]
	}
}

// render returns the given number of lines. The last one always lists the keys.
func (v *screen) render(rows int) []string {
	v.contact = v.site.contact(v.contact)
	lines := []string{
		v.style(bold, "Muster demo"),
		describeClient(),
		"",
		"Console  " + v.contact.consoleURL(),
		fmt.Sprintf("Explain  %s ctl --endpoints %s explain service %s", terminal.Self(), v.contact.addr, serviceName),
		"Members  " + v.describeMembers(),
		"",
		v.style(bold, fmt.Sprintf(rowFormat, "HOST", "STATE", "REGISTRY", "REQ/S", "FAILED", legend)),
	}
	for _, h := range v.site.hosts {
		lines = append(lines, v.row(h.name, describeHost(h), v.describeInstance(h), h.addr))
	}
	lines = append(lines, v.row("all", "", "", anyAddr), "")

	var notice []string
	for _, line := range v.notices() {
		for part := range slices.Chunk([]rune(line), screenColumns) {
			notice = append(notice, v.style(red, string(part)))
		}
	}
	events := v.site.timeline.last(max(1, rows-len(lines)-len(notice)-2))
	if len(events) == 0 {
		events = []string{"Press h to kill a host, and watch its traffic move."}
	}

	lines = slices.Concat(lines, events, notice, make([]string, rows))
	return append(lines[:rows-1], v.describeKeys())
}

// notices explains the failures that will not end by themselves, and the failure of the last action.
func (v *screen) notices() (lines []string) {
	used, suspects := 0, 0
	for _, h := range v.site.hosts {
		if !v.site.client.uses(h.addr) {
			continue
		}
		used++
		if instance := v.site.instance(h); instance != nil && instance.Suspect && instance.Serving {
			suspects++
		}
	}

	switch {
	case used == 0:
		lines = append(lines, "No host is left in DNS, so all requests fail. Press b.")
	case suspects > 0:
		lines = append(lines, "No host is confirmed, so DNS lists the silent ones as a last resort. Press b.")
	}
	if err := v.lastError.Load(); err != nil && *err != nil {
		lines = append(lines, strings.Split((*err).Error(), "\n")...)
	}
	return lines
}

// row returns the table's row for the requests to addr.
func (v *screen) row(name, state, registry, addr string) string {
	var chart strings.Builder
	var second tally
	samples := v.samples[addr]
	for i := 1; i < len(samples); i++ {
		second = samples[i].since(samples[i-1])
		switch {
		case second.failed > 0:
			chart.WriteString(v.style(red, "x"))
		case second.ok > 0:
			chart.WriteString(v.style(green, "#"))
		default:
			chart.WriteString(".")
		}
	}
	return fmt.Sprintf(rowFormat, name, state, registry, second.total(), v.site.client.tally(addr).failed, &chart)
}

func (v *screen) describeMembers() string {
	var parts []string
	running := 0
	for _, m := range v.site.members {
		if !m.running() {
			parts = append(parts, v.style(red, m.name+" dead"))
			continue
		}

		running++
		switch {
		case m == v.site.leader.Load():
			parts = append(parts, m.name+" leader")
		case m.hasLeader.Load():
			parts = append(parts, m.name+" follower")
		default:
			parts = append(parts, m.name+" waiting")
		}
	}

	if running <= memberCount/2 {
		parts = append(parts, "no quorum: DNS keeps its last answer")
	}
	return strings.Join(parts, "   ")
}

// describeHost returns the truth about a host, which the registry may not know yet.
func describeHost(h *host) string {
	switch app, agent := h.app.running(), h.agent.running(); {
	case app && agent:
		return "running"
	case agent:
		return "app crashed"
	case app:
		return "no agent"
	default:
		return "dead"
	}
}

func (v *screen) describeInstance(h *host) string {
	if instance := v.site.instance(h); instance != nil {
		return instance.Status.String()
	}
	return "removed"
}

func (v *screen) describeKeys() string {
	var text strings.Builder
	for _, a := range actions {
		fmt.Fprintf(&text, "%s %s  ", v.style(reverse, string(a.key)), a.label)
	}
	return text.String() + v.style(reverse, "q") + " quit"
}

func (v *screen) style(style, text string) string {
	if !v.color {
		return text
	}
	return "\x1b[" + style + "m" + text + "\x1b[0m"
}
