heat_template_version: 2021-04-16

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
  root_size: {type: string, default: "0"}
  server_group: {type: string, default: ""}
  seed_ports: {type: comma_delimited_list, default: []}

conditions:
  stores: {equals: [{get_param: role}, storage]}
  has_disk: {equals: [{get_param: root_size}, "0"]}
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
      # Without a third argument, `if` omits the property. Heat would count even null as an image.
      image: {if: [has_disk, {get_param: image}]}
      key_name: {get_param: key_name}
      networks:
        if:
          - is_seed
          - [{port: {get_param: [seed_ports, {get_param: index}]}}]
          - [{network: {get_param: network}}]
      security_groups: {if: [is_seed, [], [{get_param: security_group}]]}
      scheduler_hints: {if: [stores, {group: {get_param: server_group}}, {}]}
      # Heat replaces a server if the value of this property changes.
      block_device_mapping_v2:
        - if:
            - not: has_disk
            - image: {get_param: image}
              volume_size: {get_param: root_size}
              boot_index: 0
              delete_on_termination: true
        - if: [stores, {volume_id: {get_resource: volume}, boot_index: -1}]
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
