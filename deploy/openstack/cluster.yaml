heat_template_version: 2018-08-31

description: A peerdisco cluster. See docs/cloud.md before you update or delete this stack.

# Heat would replace, rebuild or restart all servers at once if an immutable parameter changed.
parameters:
  source:
    type: string
    description: The URL of a peerdisco wheel, or git+URL@COMMIT. A change affects only new servers.
    hidden: true
    constraints:
      - allowed_pattern: '(https?|file)://[!-~]+\.whl([?#][!-~]*)?|git\+[!-~]+@[0-9a-f]{40}'
        description: source must be the URL of a wheel, or git+URL@COMMIT with the full hash
  storage_nodes:
    type: number
    description: The number of nodes that store data and run tasks.
    constraints:
      - range: {min: 3}
  workers:
    type: number
    description: The number of ephemeral nodes, which only run tasks.
    default: 0
    constraints:
      - range: {min: 0}
  flavor:
    type: string
    description: The ID of the servers' flavour.
    immutable: true
  image:
    type: string
    description: The ID of an image of Debian 12 or later, or Ubuntu 24.04 or later.
    immutable: true
    constraints:
      # If the cloud published a new image under the same name, Heat would rebuild every server.
      - allowed_pattern: '[0-9a-f-]{36}'
        description: image must be an ID, not a name
  network:
    type: string
    description: The ID of an IPv4 network that your clients can reach.
    immutable: true
    constraints:
      - allowed_pattern: '[0-9a-f-]{36}'
        description: network must be an ID, not a name
  volume_size:
    # Heat takes an immutable number from the command line for a change, even if it is the same.
    type: string
    description: The size of each storage node's volume, in GiB.
    default: "100"
    immutable: true
    constraints:
      - allowed_pattern: '[1-9][0-9]*'
        description: volume_size must be a whole number of GiB
  root_size:
    type: string
    description: For a flavour without a disk, the size of each server's root volume, in GiB.
    default: "0"
    immutable: true
    constraints:
      - allowed_pattern: '0|[1-9][0-9]*'
        description: root_size must be a whole number of GiB, or 0 for the flavour's disk
  key_name:
    type: string
    description: The name of the key pair for SSH.
    immutable: true
  extras:
    type: string
    description: The extras of peerdisco to install. A change affects only new servers.
    default: data,packages
    constraints:
      - allowed_pattern: '[a-z, ]*'
        description: extras must be names, such as data,packages
  libraries:
    type: string
    description: Other libraries, separated by spaces. A change affects only new servers.
    default: ""
    constraints:
      - allowed_pattern: ' *([A-Za-z0-9][]A-Za-z0-9._,*+!<>=~[-]*( +|\Z))*'
        description: libraries must be names with optional versions, such as s3fs pandas==3.*
  python:
    type: string
    description: The Python version, or the URL of a tar file. A change affects only new servers.
    default: "3.14"
    hidden: true
    constraints:
      - allowed_pattern: '3\.1[45]|https?://[!-~]+'
        description: python must be 3.14, 3.15 or the URL of a tar file
  client_range:
    type: string
    description: The addresses that may use SSH and the client port, such as 192.0.2.0/24.
    constraints:
      - allowed_pattern: '[0-9.]+/[0-9]+'
        description: client_range must be an IPv4 range, such as 192.0.2.0/24
      - custom_constraint: net_cidr
  deletion_policy:
    type: string
    description: With Retain, Heat never deletes a storage node or its volume, but only forgets it.
    default: Retain
    constraints:
      - allowed_values: [Retain, Delete]

resources:
  secret:
    type: OS::Heat::RandomString
    properties: {length: 64, character_classes: [{class: hexdigits}]}

  security_group:
    type: OS::Neutron::SecurityGroup
    deletion_policy: {get_param: deletion_policy}
    properties:
      rules:
        - {protocol: tcp, port_range_min: 8990, port_range_max: 8990, remote_mode: remote_group_id}
        - {protocol: udp, port_range_min: 8990, port_range_max: 8990, remote_mode: remote_group_id}
        - protocol: tcp
          port_range_min: 8989
          port_range_max: 8989
          remote_ip_prefix: {get_param: client_range}
        - protocol: tcp
          port_range_min: 22
          port_range_max: 22
          remote_ip_prefix: {get_param: client_range}

  separate_hosts:
    type: OS::Nova::ServerGroup
    deletion_policy: {get_param: deletion_policy}
    properties:
      policies: [soft-anti-affinity]

  # The first three storage nodes are the seeds. Their addresses must be known before they boot.
  seed_0: &seed
    type: OS::Neutron::Port
    deletion_policy: {get_param: deletion_policy}
    properties:
      network: {get_param: network}
      security_groups: [{get_resource: security_group}]
  seed_1: *seed
  seed_2: *seed

  user_data:
    type: OS::Heat::Value
    properties:
      type: string
      value:
        str_replace_strict:
          template: {get_file: ../cloud-init/node.yaml}
          params:
            <source>: {get_param: source}
            <extras>: {get_param: extras}
            <libraries>: {get_param: libraries}
            <python>: {get_param: python}
            <secret>: {get_attr: [secret, value]}
            <seeds>:
              yaql:
                # A port can also have IPv6 addresses, which the security group does not open.
                expression: >-
                  $.data.where($ != null).flatten().ip_address.where(not ':' in $).join(',')
                data:
                  - {get_attr: [seed_0, fixed_ips]}
                  - {get_attr: [seed_1, fixed_ips]}
                  - {get_attr: [seed_2, fixed_ips]}

  storage:
    type: OS::Heat::ResourceGroup
    # Nova can put servers that are created at the same time on one host, despite the server group.
    update_policy: {batch_create: {max_batch_size: 1}}
    properties:
      count: {get_param: storage_nodes}
      resource_def:
        type: server.yaml
        properties:
          <<: &server
            stack: {get_param: OS::stack_name}
            index: "%index%"
            flavor: {get_param: flavor}
            image: {get_param: image}
            root_size: {get_param: root_size}
            network: {get_param: network}
            key_name: {get_param: key_name}
            security_group: {get_resource: security_group}
            user_data: {get_attr: [user_data, value]}
          role: storage
          volume_size: {get_param: volume_size}
          server_group: {get_resource: separate_hosts}
          seed_ports: [{get_resource: seed_0}, {get_resource: seed_1}, {get_resource: seed_2}]
          deletion_policy: {get_param: deletion_policy}

  ephemeral:
    type: OS::Heat::ResourceGroup
    properties:
      count: {get_param: workers}
      resource_def:
        type: server.yaml
        properties:
          <<: *server
          role: worker
          deletion_policy: Delete

outputs:
  storage_addresses:
    description: The addresses of the storage nodes, in the order of their numbers.
    value: {get_attr: [storage, address]}
  worker_addresses:
    description: The addresses of the ephemeral nodes.
    value: {get_attr: [ephemeral, address]}
  connect:
    description: Selects this cluster in your shell. USER is the image's user, debian or ubuntu.
    value:
      str_replace:
        template: export PEERDISCO=$(ssh USER@<address> sudo peerdisco token create)
        params:
          <address>: {get_attr: [storage, resource.0.address]}
