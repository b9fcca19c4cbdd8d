package system

import (
	"context"
	"encoding/base64"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

// textsScript prints "BASE64 PATH" for each file below its arguments that has fewer than $1 bytes.
const textsScript = `size=$1
shift
find "$@" -type f -size "-${size}c" | while IFS= read -r file; do printf '%s %s\n' "$(base64 -w 0 <"$file")" "$file"; done
echo end yes`

// Texts is nix.ReadTexts on a host.
func Texts(ctx context.Context, h *host.Host, roots []string) (nix.Texts, error) {
	if len(roots) == 0 { // find would search the current directory
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, h.Limits.Command)
	defer cancel()
	answer, err := h.Ask(ctx, textsScript, nil, append([]string{strconv.Itoa(nix.LargestText + 1)}, roots...)...)
	if err != nil {
		return nil, err
	}
	files, err := answer.Facts()
	texts := nix.Texts{}
	for _, file := range files {
		content, err := base64.StdEncoding.DecodeString(file.Key)
		if err != nil || len(content) > nix.LargestText || !strings.HasPrefix(file.Value, nix.DefaultStore+"/") {
			return nil, host.ErrIncomplete
		}
		texts[file.Value] = string(content)
	}
	return texts, err
}
