package steps

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"iter"
	"regexp"
	"slices"
	"strings"
)

// publicKey is a line of authorized_keys, as in sshd(8).
//
// Versions of sshd accept different spellings of a key. So a removal finds every spelling that any of them may accept, but
// a key only counts as present in the spelling of ssh-keygen.
type publicKey struct {
	// id is the type and the data as ssh-keygen writes them, or the whole line if it is not a key. It begins with
	// certAuthority if the line is for certificates, because the key itself then cannot log in.
	id      string
	options string // in a form that can be compared
	line    string
	// usable is the line in a form that every sshd accepts. It is empty if the key or an option is invalid.
	usable string
}

const certAuthority = "cert-authority"

// parseKeys returns the keys in a text. Empty lines and comments are left out.
func parseKeys(text string) []publicKey { return slices.Collect(keysIn(text)) }

// keysIn is parseKeys for a text of a host, which can have very many lines.
func keysIn(text string) iter.Seq[publicKey] {
	return func(yield func(publicKey) bool) {
		for line := range strings.Lines(text) {
			line, _, _ = strings.Cut(line, "\x00") // sshd reads no further
			line = strings.TrimLeft(strings.TrimRight(line, " \t\r\n"), " \t")
			if line != "" && line[0] != '#' && !yield(parseKey(line)) {
				return
			}
		}
	}
}

var keyWords = regexp.MustCompile(`^[ \t]*([^ \t"]+)[ \t]+([^ \t]+)(.*)$`)

func parseKey(line string) publicKey {
	first, rest := cutOutsideQuotes(line, " \t")
	for _, form := range []struct{ options, key string }{{"", line}, {first, rest}} {
		words := keyWords.FindStringSubmatch(form.key)
		if words == nil {
			continue
		}
		kind, data, ok := canonicalKey(words[2])
		if !ok { // a CR can be white space in the data, or its end
			begin, _, _ := strings.Cut(words[2], "\r")
			kind, data, ok = canonicalKey(begin)
		}
		if !ok || kind != keyType(words[1]) {
			continue
		}
		options, valid := parseOptions(form.options)
		key := publicKey{id: kind + " " + data, options: strings.Join(options, ","), line: line, usable: line}
		if !valid {
			key.usable = ""
		} else if words[1] != kind || words[2] != data {
			key.usable = strings.TrimLeft(form.options+" "+key.id+words[3], " ")
		}
		if slices.Contains(options, certAuthority) {
			key.id = certAuthority + " " + key.id
		}
		return key
	}
	return publicKey{id: line, line: line}
}

// keyType returns the usual name of a type of key. sshd also accepts short names, and the names of signatures.
func keyType(name string) string {
	switch name = strings.ToLower(strings.TrimSuffix(name, "\x00")); name {
	case "rsa", "rsa-sha2-256", "rsa-sha2-512":
		return "ssh-rsa"
	case "dsa":
		return "ssh-dss"
	case "ed25519":
		return "ssh-ed25519"
	case "ed25519-sk":
		return "sk-ssh-ed25519@openssh.com"
	}
	return strings.TrimPrefix(name, "webauthn-")
}

// canonicalKey decodes the data of a key (RFC 4253, section 6.6), and encodes it as ssh-keygen does.
func canonicalKey(encoded string) (kind, data string, ok bool) {
	rest, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(encoded), ""))
	var out []byte
	fields := 0
	for ; len(rest) >= 4 && int64(binary.BigEndian.Uint32(rest)) <= int64(len(rest)-4); fields++ {
		field := rest[4:][:binary.BigEndian.Uint32(rest)]
		rest = rest[4+len(field):]
		switch {
		case fields == 0:
			kind = keyType(string(field))
			field = []byte(kind)
		case kind == "ssh-rsa", kind == "ssh-dss": // numbers, which can have leading zeros
			if field = bytes.TrimLeft(field, "\x00"); len(field) > 0 && field[0] >= 0x80 {
				field = append([]byte{0}, field...)
			}
		case fields == 1 && strings.Contains(kind, "ecdsa"), len(rest) == 0 && strings.HasPrefix(kind, "sk-"): // texts
			field = bytes.TrimSuffix(field, []byte{0})
		}
		out = append(binary.BigEndian.AppendUint32(out, uint32(len(field))), field...)
	}
	return kind, base64.StdEncoding.EncodeToString(out), err == nil && len(rest) == 0 && fields > 1 && !strings.Contains(kind, "-cert-")
}

var keyOption = regexp.MustCompile(`^(restrict|cert-authority|(no-)?((port|agent|x11)-forwarding|pty|user-rc|(touch|verify)-required)|` +
	`(command|principals|from|expiry-time|environment|permitopen|permitlisten|tunnel)="(\\"|[^"])*")?$`)

// parseOptions returns the options of a key, and whether sshd knows them. They are sorted unless their order matters, as in
// "restrict,pty".
func parseOptions(text string) (options []string, valid bool) {
	valid, ordered, count := true, false, map[string]int{}
	for text != "" {
		var one string
		one, text = cutOutsideQuotes(text, ",")
		name, _, hasValue := strings.Cut(one, "=")
		one, name = strings.ToLower(name)+one[len(name):], strings.ToLower(name)
		count[name]++
		options, valid = append(options, one), valid && keyOption.MatchString(one)
		ordered = ordered || !hasValue && !strings.HasPrefix(name, "no-") && name != "restrict" && name != certAuthority
	}
	if !ordered {
		slices.Sort(options)
	}
	return options, valid && count["command"] < 2 && count["from"] < 2 && count["principals"] <= count[certAuthority]
}

// cutOutsideQuotes cuts s at the first of these characters that is not in double quotes.
func cutOutsideQuotes(s, at string) (before, after string) {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s) && s[i+1] == '"':
			i++
		case s[i] == '"':
			quoted = !quoted
		case !quoted && strings.IndexByte(at, s[i]) >= 0:
			return s[:i], s[i+1:]
		}
	}
	return s, ""
}
