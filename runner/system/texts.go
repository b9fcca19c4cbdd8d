package system

import (
	"context"
	"encoding/base64"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

// textsScript prints "link PATH TARGET" for each link below its arguments, and "file PATH MODE SIZE .BASE64" for each file, with tabs after the first word. A
// file with more than $1 bytes has no content.
const textsScript = `largest=$1
shift
find "$@" -type l -printf 'link %p\t%l\n'
find "$@" -type f -printf '%M %s %p\n' | while read -r mode size file; do
	printf 'file %s\t%s\t%s\t.%s\n' "$file" "$mode" "$size" "$([ "$size" -gt "$largest" ] || base64 -w 0 <"$file")"
done
echo end yes`

// Texts reads the files and links below some store paths on a host.
func Texts(ctx context.Context, h *host.Host, roots []string) (nix.Texts, error) {
	if len(roots) == 0 { // find would search the current directory
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, h.Limits.Command)
	defer cancel()
	answer, err := h.Ask(ctx, textsScript, nil, append([]string{strconv.Itoa(nix.LargestText)}, roots...)...)
	if err != nil {
		return nil, err
	}
	files, err := answer.Facts()
	texts := nix.Texts{}
	targets := map[string]string{}
	for _, file := range files {
		fields := strings.Split(file.Value, "\t")
		switch isInStore := strings.HasPrefix(file.Value, nix.DefaultStore+"/"); {
		case isInStore && file.Key == "link" && len(fields) == 2:
			targets[fields[0]] = fields[1]
		case isInStore && file.Key == "file" && len(fields) == 4:
			size, badSize := strconv.ParseInt(fields[2], 10, 64)
			content, badContent := base64.StdEncoding.DecodeString(strings.TrimPrefix(fields[3], "."))
			if badSize != nil || badContent != nil || len(content) > nix.LargestText {
				return nil, host.ErrIncomplete
			}
			texts.AddFile(fields[0], content, size, strings.Contains(fields[1], "x"))
		default:
			return nil, host.ErrIncomplete
		}
	}
	texts.AddLinks(targets)
	return texts, err
}
