"""The arguments of pipelines and named inputs. `stages.py` stays here: job packs name it."""
