package cli

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2"
)

func TestQuotedCommandsExist(t *testing.T) {
	root, _ := buildCommand([]string{"muster"}, wholeTree)
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()

	count := 0
	visitTexts(t, func(place, text string) {
		for _, command := range findCommands(root, text) {
			count++
			if err := checkCommand(root, command); err != nil {
				t.Errorf("%s: %s: %v", place, command, err)
			}
		}
	})
	if count < 1000 {
		t.Errorf("only %d commands were found", count)
	}
}

func TestWrongCommandsAreFound(t *testing.T) {
	root, _ := buildCommand([]string{"muster"}, wholeTree)
	for _, text := range []string{
		"run 'muster sever'",
		"run `muster ctl member delete {member}`.",
		"see 'member delete'",
		"first:\n  muster ctl put 'a b' c --leese X",
		"run 'muster ctl --endpoints X profile renwe', and wait",
		"muster agent statsu",
	} {
		commands := findCommands(root, text)
		if len(commands) != 1 || checkCommand(root, commands[0]) == nil {
			t.Errorf("%q: found %q, want one wrong command", text, commands)
		}
	}
}

var (
	// A quoted command ends at its closing mark, and any other at the end of its line or clause.
	quotedCommand = regexp.MustCompile("`([a-z][^`]*)`|(?:^|[\\s(\"])'([a-z](?:[ =]'[^']*'|[^'])*)'")
	bareCommand   = regexp.MustCompile(`(?m)(?:^|[\s"=/])(muster [a-z].*?)(?:[.,;:](?:\s|"|$)|[)，。]|$)`)
	shellWord     = regexp.MustCompile(`(?:'[^']*'|"[^"]*"|\S)+`)
	commandName   = regexp.MustCompile(`^[a-z][a-z-]*$`)
	substitution  = regexp.MustCompile(`\$\([^)]*\)`)
	// These sentences only look like commands.
	noCommand  = regexp.MustCompile(`muster grpc-proxy export |muster ctl to `)
	formatVerb = regexp.MustCompile(`%[\d.\[\]]*[a-z]`)
)

// findCommands returns the commands of muster in a text. In quotes, a command may omit "muster ctl".
func findCommands(root *cobra.Command, text string) (commands []string) {
	text = strings.ReplaceAll(text, "\\\n", " ")
	text = substitution.ReplaceAllString(noCommand.ReplaceAllString(text, ""), "X")
	for _, match := range quotedCommand.FindAllStringSubmatch(text, -1) {
		command := strings.Join(strings.Fields(match[1]+match[2]), " ")
		first, _, _ := strings.Cut(command, " ")
		group := child(child(root, "ctl"), first)
		if group != nil && group.HasSubCommands() && child(root, first) == nil {
			command = "muster ctl " + command
		}
		if strings.HasPrefix(command, "muster ") {
			commands, text = append(commands, command), strings.Replace(text, match[0], " X ", 1)
		}
	}

	for _, match := range bareCommand.FindAllStringSubmatch(text, -1) {
		if child(root, strings.Fields(match[1])[1]) != nil { // otherwise it is prose
			commands = append(commands, match[1])
		}
	}
	return commands
}

// checkCommand returns an error if a command line has an unknown subcommand or flag. It may lack
// arguments, and have placeholders for them.
func checkCommand(root *cobra.Command, command string) error {
	args := shellWord.FindAllString(strings.NewReplacer("[", "", "]", "").Replace(command), -1)[1:]
	if end := slices.IndexFunc(args, func(arg string) bool { return strings.ContainsAny(arg[:1], "|&<>#") }); end >= 0 {
		args = args[:end]
	}
	if strings.Contains(command, "--api 2") {
		root, args = ctlv2.Command("ctl", "muster ctl --api 2"), args[1:]
	}

	l := resolve(root, args)
	if l.cmd.HasSubCommands() && len(l.words) > 0 {
		if commandName.MatchString(l.words[0]) {
			return fmt.Errorf("%s has no command %q", l.cmd.CommandPath(), l.words[0])
		}
		return nil // a placeholder stands for the command
	}
	if unknown, ok := errors.AsType[*pflag.NotExistError](l.err); ok && unknown.GetSpecifiedName() != "X" {
		return unknown
	}
	return nil
}

// visitTexts calls visit for the strings of the shipped Go code, and for each line of the phrase
// files, the console's sources and the files that are deployed.
func visitTexts(t *testing.T, visit func(place, text string)) {
	t.Helper()
	const root = "../../.."
	skipped := []string{"bin", "dist", "node_modules", "test", "testdata", "testutil", "third_party", "kubelet-test"}
	skipped = append(skipped, "fleet") // it is not shipped
	textFile := regexp.MustCompile(`(/phrase|/locales)/.*\.json$|\.tsx?$|/deploy/.*\.(yaml|txt|tpl|env|service)$`)
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == root:
			return err
		case d.IsDir() && (d.Name()[0] == '.' || slices.Contains(skipped, d.Name())):
			return filepath.SkipDir
		case strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go"):
			return visitStrings(path, visit)
		case textFile.MatchString(filepath.ToSlash(path)):
			data, err := os.ReadFile(path)
			for i, line := range strings.Split(string(data), "\n") {
				visit(fmt.Sprintf("%s:%d", path, i+1), line)
			}
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// visitStrings calls visit for each string literal or concatenation in a Go file. Operands and
// formatting verbs become the placeholder X.
func visitStrings(path string, visit func(place, text string)) error {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}

	var inspect func(ast.Node) bool
	var join func(ast.Node) string
	join = func(n ast.Node) string {
		if sum, ok := n.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
			return join(sum.X) + join(sum.Y)
		}
		if literal, ok := n.(*ast.BasicLit); ok {
			text, _ := strconv.Unquote(literal.Value) // empty for a number
			return text
		}
		ast.Inspect(n, inspect)
		return "X"
	}
	inspect = func(n ast.Node) bool {
		_, isLiteral := n.(*ast.BasicLit)
		if sum, ok := n.(*ast.BinaryExpr); !isLiteral && (!ok || sum.Op != token.ADD) {
			return true
		}
		visit(fset.Position(n.Pos()).String(), formatVerb.ReplaceAllString(join(n), "X"))
		return false
	}
	ast.Inspect(file, inspect)
	return nil
}
