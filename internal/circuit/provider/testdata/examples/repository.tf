variable "debian_key" {
  type        = string
  description = "The public key of the repository, from -----BEGIN PGP PUBLIC KEY BLOCK----- on."
}

resource "conn3x_repository" "security" {
  name   = "debian-security"
  url    = "https://security.debian.org/debian-security"
  key    = var.debian_key
  suites = ["trixie-security"]

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}
