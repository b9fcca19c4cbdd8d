# A machine in the cloud of fleettest. As in a real cloud, its ID, address and host key are unknown until it exists.

variable "name" {
  type = string
}

variable "address" {
  description = "The last number of the address, from 11 to 210. It is read only when the machine is created."
  type        = number
}

variable "image" {
  description = "nixos or debian. It is read only when the machine is created."
  default     = "nixos"
}

variable "revision" {
  description = "A change replaces the machine. Leave it out for a machine that you import."
  default     = null
}

resource "terraform_data" "machine" {
  input            = { host = cidrhost("@subnet@", var.address) }
  triggers_replace = var.revision

  provisioner "local-exec" {
    command = "curl -sS --fail-with-body --noproxy '*' -X PUT '@url@/machines/${self.id}?name=${var.name}&address=${var.address}&image=${var.image}'"
  }
  provisioner "local-exec" {
    when    = destroy
    command = "curl -sS --fail-with-body --noproxy '*' -X DELETE '@url@/machines/${self.id}'"
  }
}

output "id" {
  value = terraform_data.machine.id
}

output "host" {
  value = try(terraform_data.machine.output.host, null)
}

output "host_key" {
  value = try(file("@dir@/${terraform_data.machine.id}.pub"), null)
}
