package help

import (
	"fmt"

	"github.com/spf13/cobra"
)

// adviceKey is the annotation of a command that holds the argument of SetAdvice.
const adviceKey = "advice"

// SetAdvice records what the user probably meant by a command line that cmd will reject.
func SetAdvice(cmd *cobra.Command, advice string) {
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	cmd.Annotations[adviceKey] = advice
}

// Advice returns the text given to [SetAdvice], or "".
func Advice(cmd *cobra.Command) string { return cmd.Annotations[adviceKey] }

// SeeHelp returns the advice to read the help of cmd.
func SeeHelp(cmd *cobra.Command) string { return fmt.Sprintf("see '%s --help'", cmd.CommandPath()) }
