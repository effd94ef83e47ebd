package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/cmd/internal/support/release"
)

// manCommand returns the command that writes manual pages from the help texts. cobra's generator is
// unsuitable because it parses the texts as Markdown, which drops placeholders such as <service>
// and italicizes text after an underscore.
func manCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "man DIR",
		Short:   "Write a manual page for each command into a directory",
		Example: "  muster man ~/.local/share/man/man1\n  man muster-ctl-put",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			return writePages(args[0], cmd.Root())
		},
	}
}

// writePages writes the pages of cmd and all its subcommands.
func writePages(dir string, cmd *cobra.Command) error {
	if err := os.WriteFile(filepath.Join(dir, pageName(cmd)+".1"), []byte(renderPage(cmd)), 0o644); err != nil { //nolint:gosec // manual pages are world-readable
		return err
	}
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			if err := writePages(dir, sub); err != nil {
				return err
			}
		}
	}
	return nil
}

func pageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// renderPage returns the help of cmd in man(7) format.
func renderPage(cmd *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH %s 1 \"\" \"muster %s\" \"Muster\"\n", strings.ToUpper(roff(pageName(cmd))), roff(release.Version()))
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", roff(pageName(cmd)), roff(cmd.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n.B %s\n", roff(cmd.UseLine()))
	if cmd.Long != "" {
		b.WriteString(".SH DESCRIPTION\n")
		writeParagraphs(&b, cmd.Long)
	}
	if cmd.HasAvailableSubCommands() {
		b.WriteString(".SH COMMANDS\n")
		for _, sub := range cmd.Commands() {
			if sub.IsAvailableCommand() {
				fmt.Fprintf(&b, ".TP\n.BR %s (1)\n%s\n", roff(pageName(sub)), roff(sub.Short))
			}
		}
	}
	for i, section := range help.Sections(cmd) {
		if i == 0 {
			b.WriteString(".SH OPTIONS\n")
		}
		fmt.Fprintf(&b, ".SS %s\n", roff(section.Title))
		for _, f := range section.Flags {
			entry := help.Describe(f)
			fmt.Fprintf(&b, ".TP\n.B %s\n%s\n", roff(entry.Term), roff(entry.Text))
		}
	}
	if cmd.Example != "" {
		b.WriteString(".SH EXAMPLES\n")
		writeVerbatim(&b, cmd.Example)
	}
	if cmd.HasParent() {
		fmt.Fprintf(&b, ".SH SEE ALSO\n.BR %s (1)\n", roff(pageName(cmd.Parent())))
		if cmd.HasAvailableInheritedFlags() {
			b.WriteString("describes the inherited options.\n")
		}
	}
	return b.String()
}

// writeParagraphs writes text as filled paragraphs, keeping indented blocks verbatim.
func writeParagraphs(b *strings.Builder, text string) {
	for part := range strings.SplitSeq(text, "\n\n") {
		b.WriteString(".PP\n")
		if strings.Contains("\n"+part, "\n ") {
			writeVerbatim(b, part)
			continue
		}
		b.WriteString(roff(part) + "\n")
	}
}

func writeVerbatim(b *strings.Builder, text string) {
	b.WriteString(".nf\n" + roff(strings.TrimRight(text, "\n")) + "\n.fi\n")
}

// roff escapes text so that roff does not interpret it.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n.", "\n\\&.", "\n'", "\n\\&'").Replace(text)
	if strings.HasPrefix(text, ".") || strings.HasPrefix(text, "'") {
		text = `\&` + text
	}
	return text
}
