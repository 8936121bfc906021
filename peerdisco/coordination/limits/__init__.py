"""The coordinator's side of calls with limits; `service.py` joins the parts."""
