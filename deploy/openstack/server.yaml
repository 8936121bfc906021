heat_template_version: 2018-08-31

description: One server of cluster.yaml, with a volume if it is a storage node.

parameters:
  stack: {type: string}
  role: {type: string}
  index: {type: string}
  flavor: {type: string}
  image: {type: string}
  network: {type: string}
  key_name: {type: string}
  security_group: {type: string}
  user_data: {type: string, hidden: true}
  deletion_policy: {type: string, default: Retain}
  volume_size: {type: string, default: ""}
  server_group: {type: string, default: ""}
  seed_ports: {type: comma_delimited_list, default: []}

conditions:
  stores: {equals: [{get_param: role}, storage]}
  is_seed: {and: [stores, {contains: [{get_param: index}, ["0", "1", "2"]]}]}

resources:
  volume:
    type: OS::Cinder::Volume
    condition: stores
    deletion_policy: {get_param: deletion_policy}
    properties:
      name: &name {list_join: ["-", [{get_param: stack}, {get_param: role}, {get_param: index}]]}
      size: {get_param: volume_size}

  server:
    type: OS::Nova::Server
    deletion_policy: {get_param: deletion_policy}
    properties:
      name: *name
      flavor: {get_param: flavor}
      image: {get_param: image}
      key_name: {get_param: key_name}
      networks:
        if:
          - is_seed
          - [{port: {get_param: [seed_ports, {get_param: index}]}}]
          - [{network: {get_param: network}}]
      security_groups: {if: [is_seed, [], [{get_param: security_group}]]}
      scheduler_hints: {if: [stores, {group: {get_param: server_group}}, {}]}
      block_device_mapping_v2:
        if: [stores, [{volume_id: {get_resource: volume}, boot_index: -1}], []]
      user_data_format: RAW
      # By default, Heat replaces a server whose user data has changed.
      user_data_update_policy: IGNORE
      user_data:
        str_replace:
          template: {get_param: user_data}
          params:
            <volume>: {if: [stores, {get_resource: volume}, none]}
            <options>: {if: [stores, "", --ephemeral]}

outputs:
  address:
    description: The server's IPv4 address.
    value:
      yaql:
        expression: coalesce($.data, {}).values().flatten().where(not ':' in $).first(null)
        data: {get_attr: [server, networks]}
